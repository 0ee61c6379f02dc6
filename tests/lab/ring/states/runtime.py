"""The tasks of one program, under the simulator's clock."""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any

from vsync.client.inbox import Inbox
from vsync.ipc.reply import Signal
from vsync.replicas.driver.environment import Event, Runtime
from vsync.testing.virtual_node import Scheduler

if TYPE_CHECKING:
    from tests.lab.ring.states.program import Program


SECOND = 1_000_000


class _Wait:
    """What a suspended task waits for."""

    def __init__(self, ready: Callable[[], object], until: int | None, *signals: Signal) -> None:
        self.ready, self.until, self.signals = ready, until, signals

    def __await__(self) -> Generator[_Wait, None, None]:
        yield self


class Task:
    """Runs a flow. It continues inside the signal that ends its wait, so a caller sees the copy as it answered."""

    def __init__(self, runtime: SimRuntime, flow: Coroutine[Any, Any, object]) -> None:
        self._runtime, self._flow = runtime, flow
        self._wait: _Wait | None = None
        self._number = runtime.spawned = runtime.spawned + 1

    def __hash__(self) -> int:
        """A signal has its listeners in a set, whose order must not depend on addresses in memory."""
        return self._number

    def advance(self) -> None:
        """Run until the flow waits again."""
        self._stop_waiting()
        try:
            wait = self._wait = self._flow.send(None)
        except StopIteration:
            del self._runtime.tasks[self]
        except Exception as failure:  # noqa: BLE001 - the task that has woken this one must not catch it
            del self._runtime.tasks[self]
            self._runtime.fail(failure)
        else:
            for signal in wait.signals:
                signal.listeners.add(self)
            if wait.until is not None:
                self._runtime.scheduler.at(wait.until, self._time_out, wait)

    def kill(self) -> None:
        """Finish it now. Otherwise the garbage collector would run its cleanup at an unpredictable time."""
        if self._wait is not None:
            self._stop_waiting()
            self._flow.close()

    def _stop_waiting(self) -> None:
        if self._wait is not None:
            for signal in self._wait.signals:
                signal.listeners.discard(self)
            self._wait = None

    def __call__(self) -> None:
        if self._wait is not None and not self._runtime.is_halted and self._wait.ready():
            self.advance()

    def _time_out(self, wait: _Wait) -> None:
        if self._wait is wait and not self._runtime.is_halted:
            self.advance()


class SimRuntime(Runtime):
    """A stall of the program delays the replica's own task, but not the timeouts of its callers."""

    def __init__(self, program: Program, scheduler: Scheduler) -> None:
        self.open_replicas = set()
        self.scheduler = scheduler
        self.tasks: dict[Task, None] = {}
        self.spawned = 0
        self.is_halted = False
        self._program = program
        self._is_drained = False  #: the last ``take`` has found no event, so no batch of messages is half read

    def now(self) -> float:
        return self.scheduler.now / SECOND

    def new_name(self) -> bytes:
        return b"%d" % self._program.world.new_number()

    def log(self, level: int, text: str) -> None:
        self._program.world.say(f"{self._program} logs: {text}")

    def start(self, flow: Coroutine[Any, Any, object]) -> None:
        task = Task(self, flow)
        self.tasks[task] = None
        task.advance()

    def spawn(self, flow: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """As ``Driver.spawn``, for the program's connection."""
        self.start(flow())

    def call_soon(self, function: Callable[[], object]) -> None:
        function()

    def later(self, function: Callable[[], object]) -> None:
        """Only the garbage collector calls this, at an unpredictable time, and the program has exited by then."""

    def fail(self, error: BaseException) -> None:
        """Raise an error from the scheduler, where no code of the library can catch it."""
        self.scheduler.after(0, _raise, error)

    def halt(self) -> None:
        """The process exits."""
        self.is_halted = True
        for task in list(self.tasks):
            task.kill()

    async def wait(
        self, ready: Callable[[], object], timeout: float | None, *signals: Signal,
        on_cancel: Callable[[], None] | None = None,
    ) -> bool:  # fmt: skip
        if not ready() and not self.is_halted:
            until = None if timeout is None else self.scheduler.now + math.ceil(timeout * SECOND) + 1
            await _Wait(ready, until, *signals)
        return bool(ready())

    async def sleep(self, duration: int) -> None:
        """Let other tasks and the nodes run for ``duration`` µs."""
        await _Wait(bool, self.scheduler.now + duration)

    async def take(self, inbox: Inbox, timeout: float | None) -> Event | None:
        program = self._program
        program.look()
        if self._is_drained:
            await self.wait(inbox._has_events, timeout, inbox._arrived)
            await self.sleep(0)  # do not step inside the node's or the caller's code
        while (rest := program.stalled_until - self.scheduler.now) > 0:
            await self.sleep(rest)
        self._is_drained = False
        if (event := inbox._take(0)) is None:
            self._is_drained = True
        return event


def _raise(error: BaseException) -> None:
    raise error
