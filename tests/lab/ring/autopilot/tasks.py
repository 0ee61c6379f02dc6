"""Simulated threads. The product's are coroutines. Faults are generators, which yield the µs that they wait."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from vsync.errors import RequestFailed
from vsync.ipc.reply import Signal
from vsync.testing.virtual_node import Scheduler

_T = TypeVar("_T")
Task = Generator[int, None, _T]
_Flow = Task[_T] | Coroutine[Any, Any, _T]
_POLL = 10_000


class Killed(BaseException):
    """Ends the thread in which its process has crashed."""


@dataclass(slots=True)
class Wait:
    """Suspends a coroutine for ``longest`` µs, or until ``ready()`` is true after one of the signals."""

    longest: int | None
    ready: Callable[[], object] = bool
    signals: tuple[Signal, ...] = ()

    def __await__(self) -> Generator[Wait, None, None]:
        yield self


class Thread(Generic[_T]):
    """Its flow may raise ``RequestFailed``; any other exception ends the run. ``cause`` is for the rules."""

    def __init__(self, process: Process, flow: Callable[[], _Flow[_T]], cause: Any = None) -> None:
        self.cause, self.is_done, self.ended = cause, False, Signal()
        self.result: _T | None = None
        self.error: RequestFailed | None = None
        self._process, self._scheduler, self._new_flow = process, process.scheduler, flow
        self._created_at = process.scheduler.steps
        self._flow: _Flow[_T] | None = None
        self._wait = Wait(0)

    def __hash__(self) -> int:
        """A signal has its listeners in a set, whose order must not depend on addresses in memory."""
        return self._created_at

    def __call__(self) -> None:
        """A signal has come."""
        if self._process.is_alive and self._wait.ready():
            self._scheduler.after(0, self._resume, self._wait)

    def start(self) -> Thread[_T]:
        self._scheduler.after(0, self._resume, self._wait)
        return self

    def _resume(self, wait: Wait) -> None:
        if wait is not self._wait or not self._process.is_alive:
            return
        for signal in wait.signals:
            signal.listeners.discard(self)
        self._flow = self._flow or self._new_flow()
        self._process.running, self._wait = self, Wait(None)
        try:
            wanted = self._flow.send(None)
        except StopIteration as stop:
            self.result = stop.value
        except RequestFailed as error:
            self.error = error
        except Killed:
            return
        else:
            self._wait = wait = Wait(wanted) if isinstance(wanted, int) else wanted
            for signal in wait.signals:
                signal.listeners.add(self)
            if wait.longest is not None:
                self._scheduler.after(wait.longest, self._resume, wait)
            return
        self.is_done = True
        self.ended.notify()


class Process:
    """Threads that end together."""

    running: Thread[Any]

    def __init__(self, scheduler: Scheduler) -> None:
        self.is_alive, self.ended, self.scheduler = True, Signal(), scheduler

    def end(self) -> None:
        self.is_alive = False
        self.ended.notify()

    def spawn(self, task: Task[_T]) -> Thread[_T]:
        return Thread(self, lambda: task).start()

    def wait_for(self, condition: Callable[[], bool], longest: float) -> Task[bool]:
        """Return true as soon as the condition holds, or false after ``longest`` µs."""
        end = self.scheduler.now + longest
        while not condition() and self.scheduler.now < end:
            yield _POLL
        return condition()
