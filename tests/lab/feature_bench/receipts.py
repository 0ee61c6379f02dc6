"""Tells a writer that all members in other programs have seen its change, without using the measured system."""

from __future__ import annotations

import itertools
import os
import socket

from tests.lab.feature_bench.callers import WAIT_S, Caller


class Receipts:
    """One end of a datagram socket. The members in one program share an end, and the writer has the other."""

    def __init__(self, caller: Caller, members: int) -> None:
        self._address = f"\0vsync-bench-{os.getppid()}-{caller.name}"
        self._members, self._seen = members, itertools.count(1)
        self._programs = caller.turn.load.programs - 1 if caller.turn.load.is_everywhere else 1
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.settimeout(WAIT_S)

    def listen(self) -> None:
        """Become the writer's end."""
        self._socket.bind(self._address)

    def wait(self) -> None:
        """Wait until all members have seen one more change. It blocks an event loop, which has no other caller."""
        for _ in range(self._programs):
            self._socket.recv(1)

    def note_change(self) -> None:
        """Count one change at one member. The last member of a program sends the receipt."""
        if next(self._seen) % self._members == 0:
            self._socket.sendto(b"", self._address)

    def close(self) -> None:
        """Close this end."""
        self._socket.close()
