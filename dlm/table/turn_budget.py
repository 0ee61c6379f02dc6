"""Long work in small steps: how much one turn of the ring's loop may do.

The token waits while a node works, so long work is cut into steps. Costs are counted, not timed: they are the same
in a test, in the simulator and on a slow machine.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import TypeVar

ITEM_COST = 16  #: for a message, a lock or a name that changes, 5 to 10 µs; a mere look costs 1
TURN_BUDGET = 128 * ITEM_COST  #: for one kind of work in one turn
UNLIMITED = 1 << 62

Start = Callable[[Iterator[int]], object]  #: takes a job; ``sum`` does it at once

_T = TypeVar("_T")
Steps = Generator[int, None, _T]  #: a part of a job that has a result


def result_of(steps: Steps[_T]) -> _T:
    """Do all steps at once, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: _T = end.value
        return result


def run_for(job: Iterator[int], left: int) -> tuple[int, bool]:
    """Continue a job until ``left`` is spent. Return what is left, and True if the job is done.

    A large last step can make the rest negative.
    """
    while left > 0:
        cost = next(job, None)
        if cost is None:
            return left, True
        left -= cost
    return left, False


class BackgroundJobs(list[Iterator[int]]):
    """Unfinished jobs. In each turn every job gets its share, the oldest first."""

    def add(self, job: Iterator[int]) -> None:
        """Add a job; it begins with the next ``run``."""
        self.append(job)

    def run(self, left: int = UNLIMITED) -> int:
        """Continue all jobs until ``left`` is spent, and return what is left. A job must not call this."""
        jobs = self.copy()
        self.clear()
        for index, job in enumerate(jobs):
            share = max(left // (len(jobs) - index), 1)
            rest, done = run_for(job, share)
            left -= share - rest
            if not done:
                self.append(job)
        return left
