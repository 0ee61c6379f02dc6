"""The time of parked locks. Every member counts from when it has seen a parking, and then sends EXPIRE (M4).

So no view begins that count anew. The node that had the lock may be alive in a minority and give out the rest of
its lease. So the count is one lease and the keep time of the lock, and the ``lock_delay`` of its lockspace.
"""

from __future__ import annotations

import itertools
from heapq import heappop, heappush

from dlm.node.jobs import WINDOW
from dlm.replication.lease import stretched
from dlm.replication.replica import Replica
from dlm.table.deadlocks.waits import WaitIndex
from dlm.table.grants.lock import Lock
from dlm.table.messages import Kind

__all__ = ["ParkedLocks"]

AT_ONCE = 128  #: locks that are looked at in one turn
PAUSE_US = 5_000  #: while too many messages of this node are under way


class ParkedLocks:
    """The timers of one node."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._index: WaitIndex | None = None  #: of the table that the timers belong to
        self._numbers = itertools.count()
        self._paused_until = 0
        self.timers: list[tuple[int, int, Lock]] = []  #: a heap; it also has locks that are not parked any more

    def run(self, now: int) -> None:
        """Start the timers of new parkings, and send EXPIRE for some whose time is over."""
        replica, index = self._replica, self._replica.table.waits
        if index is not self._index:
            self._index, self.timers = index, []
        for lock in list(itertools.islice(index.newly_parked, AT_ONCE)):
            resource = index.newly_parked.pop(lock)
            assert lock.kept is not None
            milliseconds = lock.kept.keep_ms + replica.table.spaces.options(resource.name).lock_delay_ms
            due = replica.lease.all_over(now) + stretched(1000 * milliseconds)
            heappush(self.timers, (due, next(self._numbers), lock))
        for _ in range(AT_ONCE):
            if not self.timers or (now < self.timers[0][0] and self.timers[0][2] in index.parked):
                return
            if len(replica.outbox) >= WINDOW:
                self._paused_until = now + PAUSE_US
                return
            lock = heappop(self.timers)[2]
            if lock in index.parked and lock.kept is not None:
                replica.send(Kind.EXPIRE, (index.parked[lock].name, *lock.key[1:], 0, 0, lock.kept.ticket))

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        if self._replica.table.waits.newly_parked:
            return self._replica.now
        return max(self.timers[0][0], self._paused_until) if self.timers else None
