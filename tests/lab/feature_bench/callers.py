"""A caller is a thread or a task that repeats a recipe. It keeps the times of its operations."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, TypeVar, cast

from tests.lab.feature_bench.loads import VALUE_BYTES, Load

T = TypeVar("T")

WAIT_S = 60.0  #: the timeout of every call that takes one
NAMES = 100_000  #: from which callers draw
VALUE = bytes(VALUE_BYTES)


@dataclass
class Record:
    """What callers have done. The times are on the clock that all processes share."""

    finished: list[float] = field(default_factory=list)
    holds: list[tuple[float, float]] = field(default_factory=list)
    numbers: list[int] = field(default_factory=list)  #: that a counter has returned


class Turn:
    """What the callers of one program share during one measurement."""

    def __init__(self, load: Load, row: str, name: str) -> None:
        self.load, self.row, self.name, self.record = load, row, name, Record()
        self.period: Future[tuple[float, float]] = Future()  #: when the callers start and stop
        self.over: Future[None] = Future()
        self._shared: list[Any] = []
        self._mutex = threading.Lock()

    def shared(self, make: Callable[[], T]) -> T:
        """Return the one object that the callers share. The first caller makes it."""
        with self._mutex:
            if not self._shared:
                self._shared.append(make())
            return cast("T", self._shared[0])


class Caller:
    """A thread. ``name`` is new in each turn, and the same for all its callers. ``row`` names what lasts longer."""

    def __init__(self, turn: Turn) -> None:
        self.turn, self.name, self.row = turn, turn.name, turn.row
        self.ready: Future[None] = Future()
        self.operations = 0  #: that it has finished
        self._end = 0.0

    def names(self, count: int = 1) -> list[str]:
        """Return random names, in the order that avoids deadlocks."""
        return [f"{self.name}-{number}" for number in sorted(random.sample(range(NAMES), count))]

    def counters(self, first: int, stop: int) -> Iterator[str]:
        """Yield the names of the row's counters in this range. Each goes to one caller of the program."""
        for number in self.turn.shared(lambda: iter(range(first, stop))):
            yield f"{self.row}-{number}"

    def any_counter(self, count: int) -> str:
        """Return the name of a random one of the row's counters."""
        return f"{self.row}-{random.randrange(count)}"

    def prefix(self, group: int) -> str:
        """Return the prefix of one group of the row's keys."""
        return f"{self.row}/{group}/"

    def again(self) -> Any:
        """Return whether another operation follows. The first call waits for the start."""
        if self._end:
            return self._finish_operation()
        self.ready.set_result(None)
        start, self._end = self.turn.period.result()
        time.sleep(max(0, start - time.monotonic()))
        return True

    def hold(self) -> Any:
        """Spend the load's hold time."""
        began = time.monotonic()
        if self.turn.load.hold_s:  # even a sleep of 0 s takes the kernel's timer slack
            time.sleep(self.turn.load.hold_s)
        self.turn.record.holds.append((began, time.monotonic()))

    def stay(self) -> Any:
        """Wait until the callers of all programs have finished."""
        self.ready.set_result(None)
        self.turn.over.result()

    def _finish_operation(self) -> bool:
        self.turn.record.finished.append(now := time.monotonic())
        self.operations += 1
        repeats = self.turn.load.repeats
        return self.operations < repeats if repeats else now < self._end


class TaskCaller(Caller):
    """A task of asyncio."""

    async def again(self) -> bool:
        if self._end:
            return self._finish_operation()
        self.ready.set_result(None)
        start, self._end = await asyncio.wrap_future(self.turn.period)
        await asyncio.sleep(start - time.monotonic())
        return True

    async def hold(self) -> None:
        began = time.monotonic()
        if self.turn.load.hold_s:
            await asyncio.sleep(self.turn.load.hold_s)
        self.turn.record.holds.append((began, time.monotonic()))

    async def stay(self) -> None:
        self.ready.set_result(None)
        await asyncio.wrap_future(self.turn.over)
