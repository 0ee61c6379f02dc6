"""Thousands of clients in one thread. They speak the socket protocol themselves, which costs little."""

from __future__ import annotations

import contextlib
import itertools
import select
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.lab.lock_bench.measuring import allow_files
from vsync.errors import VsyncError
from vsync.ipc.framing import RECEIVE, Decoder, encode
from vsync.ipc.handshake import hello

PATIENCE_S = 60.0


def request(verb: str, **args: Any) -> bytes:
    """Return a request to the lock service. Replies are only counted, so all have the same number."""
    return encode([1, "dlm", verb, args])


class Member:
    """One client."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.socket = socket.socket(socket.AF_UNIX)
        self.decoder = Decoder()
        self.handles = itertools.count(1)
        self.unsent = bytearray(hello("crowd"))
        self.waiting = 1  #: frames that it expects

    def ask(self, requests: Sequence[bytes]) -> None:
        """Send requests, now or when the socket has room."""
        self.unsent += b"".join(requests)
        self.waiting += len(requests)
        self.send()

    def send(self) -> None:
        """Send what the socket takes."""
        with contextlib.suppress(BlockingIOError):
            del self.unsent[: self.socket.send(self.unsent, socket.MSG_DONTWAIT)]


class Crowd:
    """Clients of one daemon. All methods raise ``VsyncError`` if the daemon refuses something."""

    def __init__(self) -> None:
        self.members: dict[int, Member] = {}  #: by descriptor
        self.replies = 0
        self._epoll = select.epoll()

    def connect(self, path: Path, count: int) -> None:
        """Connect all at once, and wait for their welcomes."""
        allow_files(2 * count)
        for member in map(Member, range(count)):
            self.members[member.socket.fileno()] = member
            member.socket.connect(str(path))
            self._epoll.register(member.socket, select.EPOLLIN)
            member.send()
        self.settle()

    def read(self, timeout: float) -> list[Member]:
        """Read what has come, and return those for whom something has."""
        members = [self.members[fd] for fd, _ in self._epoll.poll(timeout)]
        for member in members:
            if not (data := member.socket.recv(RECEIVE)):
                raise VsyncError("the daemon has closed a connection")
            member.decoder.feed(data)
            while (frame := member.decoder.next()) is not None:
                if frame[0] == "error" or (frame[1] is False and frame[2]["code"] != "canceled"):
                    raise VsyncError(f"the daemon has refused a client: {frame[2]}")
                if frame[0]:
                    member.waiting -= 1
                    self.replies += 1
            if member.unsent:
                member.send()
        return members

    def settle(self) -> None:
        """Wait for all replies."""
        goal = self.replies + sum(member.waiting for member in self.members.values())
        while self.replies < goal:
            if not self.read(PATIENCE_S):
                raise VsyncError(f"the daemon has not replied for {PATIENCE_S:g} s")

    def close(self) -> None:
        """End all connections at once, as if their processes were killed. Idempotent."""
        for member in self.members.values():
            member.socket.close()
        self._epoll.close()
