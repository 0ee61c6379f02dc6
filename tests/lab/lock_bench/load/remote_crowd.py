"""A thousand remote clients in one thread. With the library's threads, they would take the daemon's CPUs."""

from __future__ import annotations

import select
import socket
import ssl
from collections.abc import Callable
from pathlib import Path

from dlm.protocol.modes import PR
from tests.lab.lock_bench.load.crowd import request
from tests.lab.lock_bench.measuring import allow_files
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.ipc.framing import RECEIVE, Decoder, encode
from vsync.ipc.handshake import CONNECT_S, hello
from vsync.ipc.remote.key_exchange import ClientContexts
from vsync.ipc.remote.lease import Answer
from vsync.ipc.remote.tls import client_context

CONNECT_US = int(CONNECT_S * 1e6)  #: for the handshake, and again for the welcome
TICK_US = 50_000
AT_ONCE = 32  #: connections that are read between two looks at the clock


class _Member:
    """One attempt of a client. Like the library, it sends a greeting, a lock, its release and lease requests."""

    def __init__(self, context: ssl.SSLContext, port: int) -> None:
        plain = socket.create_connection(("127.0.0.1", port), CONNECT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.setblocking(False)
        self.socket = context.wrap_socket(plain, do_handshake_on_connect=False)
        self.due = boot_us() + CONNECT_US  #: it gives up then, or with a session asks for its lease
        self.answer: Answer | None = None
        self.replies = 0
        self._decoder: Decoder | None = None

    def step(self) -> None:
        """Go on as far as possible. Raises ``OSError`` if the connection has ended."""
        try:
            if self._decoder is None:
                self.socket.do_handshake()
                self.socket.send(hello("crowd") + encode(["lease", boot_us()]))
                self._decoder, self.due = Decoder(), boot_us() + CONNECT_US
            if not (data := self.socket.recv(RECEIVE)):
                raise ConnectionError
        except (BlockingIOError, ssl.SSLWantReadError):
            return
        self._decoder.feed(data)
        while (frame := self._decoder.next()) is not None:
            if frame[0] == "lease":
                self._take(Answer.of(frame))
            elif frame[0] == "error" or frame[1] is False:
                raise VsyncError(f"the daemon has refused a client: {frame[2]}")
            elif frame[0] == 1:
                self.replies += 1
                if self.replies == 3:
                    self.socket.send(request("unlock", h=1))

    def _take(self, answer: Answer) -> None:
        if self.answer is None:
            lock = request("lock", h=1, name=b"remote", mode=PR)
            self.socket.send(request("reads_marks", in_order=True) + request("watch_keeping") + lock)
        self.answer, self.due = answer, answer.asked + answer.idle_pause


class RemoteCrowd:
    """Clients of one daemon on the loopback. One whose attempt fails tries again. Raises ``VsyncError``."""

    def __init__(self, key: Path, port: int, count: int) -> None:
        allow_files(count)
        self.attempts = self._tick_at = 0
        self._context = ClientContexts(lambda: client_context(str(key))).for_node(port)
        self._port, self._count = port, count
        self._members: dict[int, _Member] = {}  #: by descriptor
        self._epoll = select.epoll()

    def all_served(self) -> bool:
        """True if each client has a session, and has had its lock."""
        return sum(member.replies == 4 for member in self._members.values()) == self._count

    def run(self, until: Callable[[], bool]) -> None:
        """Connect those that have no connection, and serve all."""
        while not until():
            for _ in range(self._count - len(self._members)):
                member, self.attempts = _Member(self._context, self._port), self.attempts + 1
                self._members[member.socket.fileno()] = member
                self._epoll.register(member.socket, select.EPOLLIN)
                self._step(member)
                self._serve(0)
            self._serve(TICK_US / 1e6)

    def _serve(self, timeout: float) -> None:
        for descriptor, _ in self._epoll.poll(timeout, AT_ONCE):
            self._step(self._members[descriptor])
        if (now := boot_us()) >= self._tick_at:
            self._tick_at = now + TICK_US
            self._tick(now)

    def _step(self, member: _Member) -> None:
        try:
            member.step()
        except OSError:
            self._drop(member)

    def _tick(self, now: int) -> None:
        for member in [member for member in self._members.values() if now >= member.due]:
            if member.answer is None:
                self._step(member)  # the daemon may have answered, while this thread worked for others
                if member.socket.fileno() in self._members and now >= member.due:
                    self._drop(member)
            else:
                member.due = now + member.answer.idle_pause
                member.socket.send(encode(["lease", now]))

    def _drop(self, member: _Member) -> None:
        del self._members[member.socket.fileno()]
        member.socket.close()

    def close(self) -> None:
        """End all connections at once."""
        for member in list(self._members.values()):
            self._drop(member)
        self._epoll.close()
