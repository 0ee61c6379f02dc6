"""What locks add to the driver for an event loop: owners."""

from __future__ import annotations

import asyncio
import itertools
import weakref
from collections.abc import Callable
from typing import Any

from dlm.client.session.flows import Owner
from dlm.client.session.owners.surroundings import running_task
from vsync.flows.loop import LoopDriver
from vsync.helpers.cpython import loop_or_none
from vsync.ipc.aio import running_loop


class LoopLockDriver(LoopDriver):
    """A ``LockDriver`` that suspends the calling task."""

    _logger, _failure = "dlm", "a callback for a lock failed"

    def __init__(self) -> None:
        super().__init__()
        self._numbers = itertools.count(1)
        self._owners: weakref.WeakKeyDictionary[asyncio.Task[Any], Owner] = weakref.WeakKeyDictionary()

    def owner(self) -> Owner:
        task = asyncio.current_task()
        if task is None:
            return Owner(next(self._numbers))  # a callback, not a task: it holds nothing else
        return self._owners.get(task) or self._owners.setdefault(task, Owner(next(self._numbers)))

    def callers(self) -> Callable[[], object]:
        return _task_token

    def usable(self) -> bool:
        if loop_or_none() is self._loop:
            return True
        running_loop()  # raises if there is none
        if not self._loop.is_closed():
            raise RuntimeError(
                "a session and its lock handles can be used only in the event loop that opened it: "
                "release a lock where it was acquired, and do not share a client that has reconnect=False"
            )
        return False


def _task_token() -> object:
    """It is weak, because the task's result may be the handle. A task has only one such reference at a time."""
    return None if (task := running_task()) is None else weakref.ref(task)
