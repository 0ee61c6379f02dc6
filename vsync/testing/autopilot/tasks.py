"""Generators stand for threads. Each yields the µs for which it waits."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Generic, TypeVar

from vsync.errors import RequestFailed
from vsync.testing.simulator.scheduler import Scheduler

__all__ = ["Process", "Task", "Thread"]

_T = TypeVar("_T")
Task = Generator[int, None, _T]
_POLL = 10_000


class Thread(Generic[_T]):
    """The outcome of a task."""

    def __init__(self) -> None:
        self.is_done = False
        self.result: _T | None = None
        self.error: RequestFailed | None = None


class Process:
    """Threads that end together."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.is_alive = True
        self._scheduler = scheduler

    def spawn(self, task: Task[_T]) -> Thread[_T]:
        """Start a thread. It may raise ``RequestFailed``; any other exception ends the run."""
        thread = Thread[_T]()
        self._scheduler.after(0, self._resume, task, thread)
        return thread

    def wait_for(self, condition: Callable[[], bool], longest: float) -> Task[bool]:
        """Return true as soon as the condition holds, or false after ``longest`` µs."""
        end = self._scheduler.now + longest
        while not condition() and self._scheduler.now < end:
            yield _POLL
        return condition()

    def _resume(self, task: Task[_T], thread: Thread[_T]) -> None:
        if not self.is_alive:
            return
        try:
            self._scheduler.after(next(task), self._resume, task, thread)
        except StopIteration as stop:
            thread.is_done, thread.result = True, stop.value
        except RequestFailed as error:
            thread.is_done, thread.error = True, error
