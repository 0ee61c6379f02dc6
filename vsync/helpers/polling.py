"""``select.poll`` for clients, also under eventlet, which removes it; and a substitute for ``epoll``."""

from __future__ import annotations

import os
import select
import sys
from typing import Any


class _GreenPoll:
    """Waits with eventlet's ``select``. That refuses plain files and a second reader, so ``poll`` looks."""

    def __init__(self) -> None:
        self._real: select.poll = sys.modules["eventlet.patcher"].original("select").poll()
        self._wanted: dict[Any, int] = {}

    def register(self, file: Any, events: int) -> None:
        self._real.register(file, events)
        self._wanted[file] = events

    def poll(self, milliseconds: float) -> list[tuple[int, int]]:
        if milliseconds and not self._real.poll(0):
            select.select(self._files(select.POLLIN), self._files(select.POLLOUT), [], milliseconds / 1000)
        return self._real.poll(0)

    def _files(self, event: int) -> list[Any]:
        return [file for file, events in self._wanted.items() if events & event]


class PollSet:
    """The part of ``select.epoll`` that a server needs, for systems without it. It has no descriptor of its own."""

    def __init__(self) -> None:
        self.watched: dict[int, int] = {}  #: the events of each descriptor
        self.closed = False

    def register(self, file: Any, events: int) -> None:
        if events:
            self.watched[file.fileno()] = events
        else:  # ``poll`` would report a closed connection again and again
            self.unregister(file)

    modify = register

    def unregister(self, file: Any) -> None:
        self.watched.pop(file.fileno(), None)

    def poll(self, seconds: float, limit: int) -> list[tuple[int, int]]:
        poll = new_poll()
        for descriptor, events in self.watched.items():
            poll.register(descriptor, events)
        return poll.poll(seconds * 1000)[:limit]

    def close(self) -> None:
        self.closed = True


def nonblocking_pipe() -> tuple[int, int]:
    """Return the reading and the writing end of a new pipe."""
    ends = os.pipe()
    for end in ends:
        os.set_blocking(end, False)
    return ends


def new_poll() -> select.poll | _GreenPoll:
    """Return an object with ``register`` and ``poll``."""
    return select.poll() if hasattr(select, "poll") else _GreenPoll()
