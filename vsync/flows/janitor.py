"""The janitor: one thread of the process that finishes what threads of the program must not or cannot do.

No signal handler runs in it. ``later`` is written in C, so a weak reference can call it without running Python
code, in which an exception of a signal handler would be lost.
"""

from __future__ import annotations

import logging
import queue
import threading
import weakref
from collections.abc import Callable
from typing import Any

from vsync.helpers.cpython import forget_raw_thread
from vsync.helpers.forked import call_in_child
from vsync.ipc.thread_start import start_thread

_log = logging.getLogger("vsync")


class Note(weakref.ref[Any]):
    """A weak reference that is a chore when its object has ended."""

    __slots__ = ()

    def sweep(self) -> None:
        """Clean up after the object."""


def do(chore: Note | Callable[[], object]) -> None:
    """Do one chore. If it fails the next one is still done."""
    try:
        chore.sweep() if isinstance(chore, Note) else chore()
    except Exception:  # noqa: BLE001 - nobody could catch it
        _log.exception("a client's cleanup failed")


class Janitor:
    """Does chores in the order in which ``later`` got them."""

    def __init__(self) -> None:
        self._reset()
        call_in_child(self._reset)

    def start(self) -> None:
        """Start the thread, if this process has none."""
        if not self._running.locked():
            if type(self._chores) is not queue.SimpleQueue:  # patched by gevent: the old one would block its loop
                self._reset()
            start_thread(self._run)

    def _reset(self) -> None:
        self._chores: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._running = threading.Lock()
        self.later: Callable[[Any], object] = self._chores.put

    def _run(self) -> None:
        if self._running.acquire(blocking=False):
            while True:
                do(self._chores.get())
                forget_raw_thread()


janitor = Janitor()
