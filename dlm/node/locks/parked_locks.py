"""The time of parked locks (M4), and what ends them after that time (M24).

Every member counts from when it has seen a parking, so no view restarts that count. The node that had the lock
may be alive in a minority and give out the rest of its lease. So the count is one lease and the keep time of the
lock, and the ``lock_delay`` of its lockspace. A lock with only a ticket has no count: like an ordinary lock, it is
covered by the grace period and by the failure of its node.

After its time, a lock is *overdue*. A later EXPIRE is always safe, so the node sends it only for a reason.
"""

from __future__ import annotations

import itertools
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from typing import NamedTuple

from dlm.node.jobs import WINDOW, PacedJobs
from dlm.protocol.modes import EX, PERMIT
from dlm.protocol.restart_limits import MAX_OVERDUE, OVERDUE_US
from dlm.table.copies.lease import stretched
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.deadlocks.waits import WaitIndex
from dlm.table.grants.kept_locks import SEALED
from dlm.table.grants.lock import NOBODY, Lock
from dlm.table.grants.permits import anchored_gate
from dlm.table.grants.resource import Resource
from dlm.table.messages import Kind
from dlm.table.turn_budget import ITEM_COST

AT_ONCE = 128  #: locks that are looked at in one turn
#: The most EXPIRE messages ahead of one request. That suffices for the gate of the largest semaphore. If there are
#: more, the request waits for the rest, or is repeated if it is a try.
AHEAD_OF_REQUEST = 1024

Asked = Sequence[tuple[bytes, int]]  #: The names of a request, each with its mode.


class TimeLeft(NamedTuple):
    """The rest of the time of one parking, which is identified as in EXPIRE. It can be packed with msgpack."""

    name: bytes
    move: int  #: The second part of the lock's key.
    fence: int
    ticket: bytes
    left_us: int  #: 0 or less: the lock has been overdue for this long.


class ParkedLocks:
    """The timers of one node."""

    def __init__(self, replica: Replica, jobs: PacedJobs) -> None:
        self._replica = replica
        self._jobs = jobs
        self._of_table: WaitIndex | None = None  #: the index of the table that the timers belong to
        self._numbers = itertools.count()
        self._sent, self._window_end = 0, replica.outbox.mark()  #: EXPIRE messages since this mark
        self._reviewed = 0  #: the last change of a lockspace that has been looked at
        self._due: dict[Lock, int] = {}  #: the earliest time of each lock in ``timers``
        self._to_expire: OrderedDict[Lock, None] = OrderedDict()
        self.timers: list[tuple[int, int, Lock]] = []  #: a heap; it also has locks that are not parked any more
        replica.schedule.add(
            Stage.LOCKS, replica, "table.waits.parked", self.next_deadline, self.run, quiet=self._are_all_overdue
        )
        replica.schedule.add(Stage.LOCKS, self, "timers", run=self._drop_stale_timers, quiet=True)

    @property
    def _index(self) -> WaitIndex:
        """The index of the present table. The timers of a former table are dropped."""
        if (index := self._replica.table.waits) is not self._of_table:
            self._of_table, self._reviewed = index, 0
            self.timers, self._due, self._to_expire = [], {}, OrderedDict()
        return index

    # -- timers

    def run(self, now: int) -> None:
        """Start the timers of new parkings, note which locks are overdue, and send some EXPIRE messages."""
        index = self._index
        for lock in list(itertools.islice(index.newly_parked, AT_ONCE)):
            self._set_timer(lock, self._time_over(lock, index.newly_parked.pop(lock), now))
        for _ in range(AT_ONCE):
            if not self.timers or (now < self.timers[0][0] and self.timers[0][2] in index.parked):
                break
            due, _, lock = heappop(self.timers)
            if self._due.pop(lock, None) is not None and lock in index.parked:
                self._set_overdue(lock, due)
        for resource in list(itertools.islice(index.overdue.wanted, AT_ONCE)):
            del index.overdue.wanted[resource]
            modes = {lock.asked for lock in (*resource.converting, *resource.waiting)}
            gate = anchored_gate(self._replica.table, resource.name)
            if gate is not None and any(lock.flags & PERMIT for lock in gate.waiting):
                modes.add(EX)
            self._to_expire.update(dict.fromkeys(index.overdue.to_expire(resource, modes)))
        self._review_lockspaces()
        self._expire_some(now)

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        index, now = self._index, self._replica.now
        if index.newly_parked or index.overdue.wanted or self._reviewed != self._replica.table.spaces.last_change:
            return now
        times = [self.timers[0][0]] if self.timers else []
        if self._replica.outbox.passed(self._window_end) and (expiry := self._next_expiry(now)) is not None:
            times.append(expiry[0])
        return min(times, default=None)

    def _are_all_overdue(self) -> bool:
        index = self._replica.table.waits
        return len(index.parked) <= len(index.overdue.locks)

    def _drop_stale_timers(self, now: int) -> None:
        if not self._replica.table.waits.parked:
            self.run(now)

    def _time_over(self, lock: Lock, resource: Resource, now: int) -> int:
        """Return when the time of a lock is over that is parked now."""
        replica = self._replica
        assert lock.kept is not None
        if not lock.kept.keep_ms:
            return now
        milliseconds = lock.kept.keep_ms + replica.table.spaces.options(resource.name).lock_delay_ms
        return replica.lease.all_over(now) + stretched(1000 * milliseconds)

    def _set_timer(self, lock: Lock, due: int) -> None:
        """Let a parked lock be overdue from this time on, unless it has an earlier one."""
        if due <= self._replica.now:
            self._set_overdue(lock, due)
        elif lock not in self._index.overdue.locks and due < self._due.get(lock, due + 1):
            self._due[lock] = due
            heappush(self.timers, (due, next(self._numbers), lock))

    def _set_overdue(self, lock: Lock, since: int) -> None:
        index = self._index
        overdue, resource = index.overdue, index.parked[lock]
        if lock not in overdue.locks:
            overdue.add(lock, resource, since)
            if on_touch := self._replica.table.history.on_touch:  # a watch expires it, as a request would
                on_touch(resource.name)
        elif since < overdue.since.get(lock, since):
            overdue.since[lock] = since
            overdue.since.move_to_end(lock)
        assert lock.kept is not None
        if lock.kept.move == SEALED or not self._replica.table.spaces.options(resource.name).settles:
            self._to_expire[lock] = None  # no late RESUME can succeed

    def _review_lockspaces(self) -> None:
        """Expire the overdue locks of lockspaces that have stopped settling."""
        spaces, before = self._replica.table.spaces, self._reviewed
        self._reviewed = spaces.last_change
        for space in spaces if self._reviewed != before and self._index.overdue.since else ():
            if not space.options.settles and spaces.changed_at(space.prefix) > before:
                self._jobs.start(self.expire_lockspace(space.prefix))

    # -- EXPIRE

    def _next_expiry(self, now: int) -> tuple[int, Lock] | None:
        """Return the next lock to expire, and when."""
        since = self._index.overdue.since
        if self._to_expire:
            return now, next(iter(self._to_expire))
        if not since:
            return None
        oldest = next(iter(since))
        return now if len(since) > MAX_OVERDUE else since[oldest] + OVERDUE_US, oldest

    def _expire_some(self, now: int) -> None:
        """Wait for the ring after each ``WINDOW`` of messages. Busy clients must not slow this down any further."""
        outbox = self._replica.outbox
        for _ in range(AT_ONCE):
            if not outbox.passed(self._window_end) or (expiry := self._next_expiry(now)) is None or now < expiry[0]:
                return
            self._to_expire.pop(expiry[1], None)
            self._sent += self.expire(expiry[1])
            if self._sent == WINDOW:
                self._sent, self._window_end = 0, outbox.mark()

    def expire(self, lock: Lock) -> bool:
        """Send EXPIRE for a lock. Return False if it is not overdue, or if that has been done."""
        overdue = self._index.overdue
        if overdue.since.pop(lock, None) is None:
            return False
        assert lock.kept is not None
        self._replica.send(Kind.EXPIRE, (overdue.locks[lock].name, *lock.key[1:], 0, 0, lock.kept.ticket))
        return True

    def make_way(self, asked: Asked) -> None:
        """Send EXPIRE for the overdue locks that would hinder a request. It follows them in the same order."""
        overdue, most = self._index.overdue, max(AHEAD_OF_REQUEST // len(asked), 1)
        for resource, mode in self._resources(asked):
            for lock in list(itertools.islice(overdue.to_expire(resource, (mode,)), most)):
                self.expire(lock)

    def hinders(self, asked: Asked) -> bool:
        """True if an overdue lock is in the way of a request."""
        return any(self._index.overdue.hinders(resource, mode) for resource, mode in self._resources(asked))

    def _resources(self, asked: Asked) -> Iterator[tuple[Resource, int]]:
        for key, mode in asked:
            entry = self._replica.table.peek(key)  # this may park the locks of a node that has just failed
            if entry is not None and entry.resource is not None:
                yield entry.resource, mode
            if mode == EX:  # as a request for a permit has
                yield from ((permit, EX) for permit in list(self._index.overdue.permits.get(key, ())))

    def expire_lockspace(self, prefix: bytes) -> Iterator[int]:
        """Steps of a job: send EXPIRE for all overdue locks of a lockspace."""
        while self._replica.table.pending_up_to:  # a deferred change may park more
            yield ITEM_COST - self._replica.table.apply_some(ITEM_COST)
        yield from self.expire_all(self._index.overdue.locks, prefix)

    def expire_all(self, locks: Iterable[Lock], prefix: bytes = b"") -> Iterator[int]:
        """Steps of a job: send EXPIRE for those of these locks that are overdue and have this prefix."""

        def steps() -> Iterator[int]:
            for lock in list(locks):
                resource = self._index.overdue.locks.get(lock)
                is_sent = resource is not None and resource.name.startswith(prefix) and self.expire(lock)
                yield ITEM_COST if is_sent else 1

        return self._jobs.paced(steps())

    # -- for a node that joins (M25)

    def note_for(self, resource: Resource) -> list[tuple[object, ...]]:
        """Return what a state transfer says about the parked locks of a name."""
        return [row[1:] for row in self.times_left(resource.locks.values())] if self._index.parked else []

    def adopt_all(self, deadlines: list[tuple[int, bytes, int, int, bytes]]) -> Iterator[int]:
        """A job: adopt and empty ``Joiner.deadlines``, oldest first."""
        while deadlines:
            due, *parking = heappop(deadlines)
            self.adopt([TimeLeft._make((*parking, due - self._replica.now))])
            yield ITEM_COST

    def times_left(self, locks: Iterable[Lock] | None = None) -> Iterator[TimeLeft]:
        """Yield the rest of the time of the parked locks among these; by default, of all."""
        index, replica = self._index, self._replica
        for lock in index.parked if locks is None else locks:
            if (resource := index.parked.get(lock)) is None:
                continue
            if lock in index.overdue.locks:
                due = min(index.overdue.since.get(lock, replica.now), replica.now)
            else:
                due = self._due.get(lock) or self._time_over(lock, resource, replica.now)
            assert lock.kept is not None
            yield TimeLeft(resource.name, lock.key[1], lock.key[2], lock.kept.ticket, due - replica.now)

    def adopt(self, times: Iterable[TimeLeft]) -> None:
        """Shorten timers to what another member had left, at any moment before this call.

        The work grows with ``times``, so the caller passes a portion in each turn. Parkings that the table does not
        have are ignored.
        """
        index, now = self._index, self._replica.now
        for name, move, fence, ticket, left_us in times:
            entry = self._replica.table.peek(name)
            lock = entry.resource.locks.get((NOBODY, move, fence)) if entry and entry.resource is not None else None
            if lock is None or lock.kept is None or lock.kept.ticket != ticket:
                continue
            self._set_timer(lock, now + (stretched(left_us) if left_us > 0 else left_us))
            if (resource := index.newly_parked.pop(lock, None)) is not None:
                self._set_timer(lock, self._time_over(lock, resource, now))
        self._replica.schedule.invalidate()
