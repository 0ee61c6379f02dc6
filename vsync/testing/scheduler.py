"""Virtual time: a heap of (time, serial, event). The serial makes ties deterministic."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from random import Random
from typing import Any


class Scheduler:
    """The only clock of a simulated world, in µs of *true* time, and the events to come.

    Nodes never see this clock. Each has its own, with an offset and a drift (``VirtualNode.clock``).
    """

    def __init__(self) -> None:
        self.now = 0
        self.steps = 0  #: events handled so far
        self.skipped_rings = 0  #: ring numbers that nodes have skipped. The wall clock runs ahead by as many ticks
        self._heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._serial = 0

    def at(self, time: int, event: Callable[..., None], *args: Any) -> None:
        """Call ``event(*args)`` at ``time``, or now if that has passed. Events cannot be cancelled."""
        self._serial += 1
        heapq.heappush(self._heap, (max(time, self.now), self._serial, event, args))

    def after(self, delay: int, event: Callable[..., None], *args: Any) -> None:
        """Call ``event(*args)`` in ``delay`` µs."""
        self.at(self.now + delay, event, *args)

    def sometime(self, rng: Random, mean: int, event: Callable[..., None], *args: Any) -> None:
        """Call ``event(*args)`` at a random time, in ``mean`` µs on average."""
        self.after(int(rng.expovariate(1 / mean)) + 1, event, *args)

    def due_in(self) -> float:
        """Return the µs until the earliest event; infinity if there is none."""
        return self._heap[0][0] - self.now if self._heap else float("inf")

    def advance(self, seconds: float) -> None:
        """Handle the events of the next ``seconds``."""
        until = self.now + round(seconds * 1_000_000)
        while self.step(until):
            pass

    def step(self, until: int) -> bool:
        """Handle the earliest event if it is not later than ``until``; otherwise move the clock there."""
        if not self._heap or self._heap[0][0] > until:
            self.now = max(self.now, until)
            return False
        self.now, _, event, args = heapq.heappop(self._heap)
        self.steps += 1
        event(*args)
        return True
