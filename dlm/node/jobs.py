"""The scheduler of a node's background jobs: the ends of sessions, purges, drains, releases of lockspaces.

A job that sends messages waits for the ring, so that others need not queue behind it. Work that must be done before
the next event of the table does not belong here, but into ``dlm.table.copies.backlog``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from dlm.table import turn_budget
from dlm.table.copies.outbox import Mark, Outbox

WINDOW = 128  #: locks about which one job may have messages under way
_WAIT = -1  #: yielded in place of a cost


class PacedJobs:
    """Unfinished jobs, which take turns. A job yields the cost of each step (``dlm.table.turn_budget``)."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._ready: deque[Iterator[int]] = deque()
        self._waiting: deque[tuple[Mark, Iterator[int]]] = deque()
        self.unfinished = False  #: there is a job, also one that waits

    def __bool__(self) -> bool:
        """True if ``run`` has something to do now."""
        return bool(self._ready or (self._waiting and self._outbox.passed(self._waiting[0][0])))

    def start(self, job: Iterator[int]) -> None:
        """Do a short job at once. Of a long one the rest follows turn by turn."""
        self._continue(job, turn_budget.TURN_BUDGET)

    def run(self, left: int) -> int:
        """Continue jobs until ``left`` is spent, and return what is left."""
        while self._waiting and self._outbox.passed(self._waiting[0][0]):
            self._ready.append(self._waiting.popleft()[1])
        while self._ready and left > 0:
            left = self._continue(self._ready.popleft(), left)
        return left

    def delivered(self) -> Iterator[int]:
        """Steps of a job: wait until the table has applied all that this node has sent."""
        mark = self._outbox.mark()
        while not self._outbox.passed(mark):
            yield _WAIT

    def paced(self, job: Iterator[int]) -> Iterator[int]:
        """Return a job that sends at most one message in a step, with a wait after each ``WINDOW`` of them."""
        sent, before = 0, self._outbox.mark()
        for cost in job:
            sent += self._outbox.mark() != before
            yield cost
            if sent == WINDOW:
                sent = 0
                yield from self.delivered()
            before = self._outbox.mark()

    def clear(self) -> None:
        """Drop all jobs."""
        self._ready.clear()
        self._waiting.clear()
        self.unfinished = False

    def _continue(self, job: Iterator[int], left: int) -> int:
        for cost in job:
            if cost == _WAIT:
                self._waiting.append((self._outbox.mark(), job))
                break
            left -= cost
            if left <= 0:
                self._ready.append(job)
                break
        self.unfinished = bool(self._ready or self._waiting)
        return left
