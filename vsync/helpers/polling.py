"""``select.poll`` for clients, also under eventlet, which removes it."""

from __future__ import annotations

import select
import sys
from typing import Any

__all__ = ["new_poll"]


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


def new_poll() -> select.poll | _GreenPoll:
    """Return an object with ``register`` and ``poll``."""
    return select.poll() if hasattr(select, "poll") else _GreenPoll()
