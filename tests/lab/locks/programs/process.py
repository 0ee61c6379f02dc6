"""A simulated process: the ``Driver`` that resumes flows from the scheduler.

A task runs until it waits, as in an event loop. Tasks that are ready run in the order of their creation, because a
``Signal`` calls its listeners in the order of their addresses, which no seed decides.
"""

from __future__ import annotations

import itertools
import math
import traceback
import types
from collections.abc import Callable, Generator
from contextvars import Context
from random import Random
from typing import Any, TypeVar

from dlm.client.session.core.base_session import Window
from dlm.client.session.flows import Owner
from vsync.flows.deadline import CLOCK
from vsync.flows.flow import CANCEL_SCOPE, Flow
from vsync.flows.janitor import do
from vsync.ipc.reply import Signal
from vsync.testing.evs_views import Violation
from vsync.testing.virtual_node import Scheduler

R = TypeVar("R")
SECOND = 1_000_000
WAKE_US = 60  #: a task runs at most so long after its signal; more frames may be read meanwhile


class Interrupted(BaseException):
    """A call was cancelled, as by ``Task.cancel`` or Ctrl-C."""


class Task(Owner):
    """One flow, with its own context variables."""

    def __init__(self, number: int, flow: Flow[None]) -> None:
        super().__init__(number)
        self.flow = flow
        self.context = Context()
        self.ready = True
        self.call: object = None  #: the call that may be interrupted now
        self.interrupted = False


@types.coroutine
def _suspend() -> Generator[None, None, None]:
    yield


class Process:
    """The tasks of one program. ``ran`` is called whenever some of them have run."""

    blocks = False

    def __init__(self, scheduler: Scheduler, rng: Random, ran: Callable[[], None]) -> None:
        self.scheduler = scheduler
        self.alive = True
        self.stopped = False  #: as by SIGSTOP
        self.on_resume: dict[Callable[[], None], None] = {}  #: not a ``Signal``, whose order is not certain
        self.tasks: list[Task] = []
        self.current: Task | None = None
        self._chores: list[Any] = []
        self.later: Callable[[Any], object] = self._later
        self.wakes_for: tuple[type, ...] = (Window,)  #: a chore that is a method of these lets the process run
        self._rng = rng
        self._ran = ran
        self._numbers = itertools.count(1)
        self._due = self._is_closing = False

    # -- what the world does to it

    def resume(self) -> None:
        """Continue after a stop."""
        self.stopped = False
        for callback in self.on_resume:
            callback()
        self._run_soon()

    def signal(self, handler: Callable[[], object]) -> None:
        """Run a signal handler as soon as the process runs."""
        self.later(handler)
        self._run_soon()

    def end(self) -> None:
        """End all tasks. The caller has cut the channel, so that their clean-up reaches nobody."""
        self.alive, self._is_closing, running = False, True, self.current
        for task in self.tasks:
            if task is not running:
                self.current = task
                task.context.run(task.flow.close)
        self.tasks, self._is_closing, self.current = [], False, running

    # -- for the program

    async def sleep(self, micros: int) -> None:
        """Wait so long."""
        await self._sleep(self.scheduler.now + micros, ())

    async def interrupted_after(self, micros: int, call: Flow[R]) -> R:
        """Make a call. Raises ``Interrupted`` in it if it still waits after that time."""
        task = self.owner()
        task.call = call
        self.scheduler.after(micros, self._interrupt, task, call)
        try:
            return await call
        finally:
            task.call = None

    def _interrupt(self, task: Task, call: object) -> None:
        if task.call is call:
            task.interrupted = True
            self._wake(task)

    # -- the ``Driver``

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        """Wait until ``ready()``; ``False`` after ``timeout`` virtual seconds."""
        if (scope := CANCEL_SCOPE.get()) is not None:
            ready, signals = scope.extend(self.owner(), ready, signals)
        limit = None if timeout is None else self.scheduler.now + math.ceil(timeout * SECOND)
        while not ready():
            if limit is not None and self.scheduler.now >= limit:
                return False
            await self._sleep(limit, signals)
        return True

    def owner(self) -> Task:
        """Return the task that runs."""
        assert self.current is not None
        return self.current

    def callers(self) -> Callable[[], object]:
        """The tasks stand for themselves."""
        return lambda: self.current

    def usable(self) -> bool:
        """A process has one driver for all its life."""
        return True

    def spawn(self, flow: Callable[[], Flow[None]]) -> None:
        """Start a task."""

        async def begin() -> None:
            CLOCK.set(lambda: self.scheduler.now / SECOND)
            await flow()

        if self.alive:
            self.tasks.append(Task(next(self._numbers), _started(begin)))
            self._run_soon()

    def call_soon(self, function: Callable[[], object]) -> None:
        """A process has one thread."""
        function()

    def worker(self, name: str, step: Callable[[], float | None]) -> Callable[[], None]:
        """Return a function that lets ``step`` run in a task of its own."""
        if name == "dlm-log":
            return self._log_worker(step)
        bell, rung = Signal(), [False]

        async def work() -> None:
            rest = None
            while True:
                await self.wait(lambda: rung[0], rest, bell)
                rung[0] = False
                rest = step()

        def ring() -> None:
            rung[0] = True
            bell.notify()

        self.spawn(work)
        return ring

    def call_back(self, callback: Callable[[], object], then: Callable[[], object]) -> None:
        """Call a plain function of the program."""
        callback()
        then()

    # -- running

    def _log_worker(self, step: Callable[[], float | None]) -> Callable[[], None]:
        """It is no task, because each of their steps draws from the program's random stream."""
        rng, due = Random("dlm-log"), [math.inf]

        def work(at: int) -> None:
            if self.alive and at == due[0]:
                due[0] = math.inf
                if self.stopped:
                    self.on_resume[ring] = None
                elif (rest := step()) is not None:
                    ring(rest)

        def ring(rest: float = 0.0) -> None:
            at = self.scheduler.now + math.ceil(rest * SECOND) + rng.randint(1, WAKE_US)
            if at < due[0]:
                due[0] = at
                self.scheduler.at(at, work, at)

        return ring

    async def _sleep(self, limit: int | None, signals: tuple[Signal, ...]) -> None:
        task, asleep = self.owner(), True
        if self._is_closing:  # a clean-up that waits
            raise GeneratorExit

        def wake() -> None:
            if asleep:
                self._wake(task)

        if limit is not None:
            self.scheduler.at(limit, wake)
        for signal in signals:
            signal.listeners.add(wake)
        try:
            await _suspend()
        finally:
            asleep = False
            for signal in signals:
                signal.listeners.discard(wake)
        if task.interrupted:
            task.interrupted = False
            raise Interrupted

    def _later(self, chore: Any) -> None:
        """The garbage collector may add a chore at any moment, so only one that it never adds wakes the process."""
        self._chores.append(chore)
        if isinstance(getattr(chore, "__self__", None), self.wakes_for):
            self._run_soon()

    def _wake(self, task: Task) -> None:
        task.ready = True
        self._run_soon()

    def _run_soon(self) -> None:
        if not self._due and self.alive:
            self._due = True
            self.scheduler.after(1 + int(self._rng.random() * WAKE_US), self._run)

    def _run(self) -> None:
        self._due = False
        if self.stopped or not self.alive:
            return
        while self._chores:
            do(self._chores.pop(0))
        for task in [task for task in self.tasks if task.ready]:
            if self.alive:
                self._step(task)
        self._ran()

    def _step(self, task: Task) -> None:
        task.ready, self.current = False, task
        try:
            task.context.run(task.flow.send, None)
        except StopIteration:
            self.tasks = [other for other in self.tasks if other is not task]
        except Violation:
            raise
        except Exception as error:
            where = "".join(traceback.format_exception(error)[-4:])
            raise Violation("CALL", f"the client library raised {error!r}\n{where}") from error
        finally:
            self.current = None


def _started(flow: Callable[[], Flow[None]]) -> Flow[None]:
    """Return a flow that waits at its beginning: Python warns of one that a run has left without a first step."""

    async def waiting() -> None:
        await _suspend()
        await flow()

    started = waiting()
    started.send(None)
    return started
