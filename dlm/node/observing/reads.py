"""Finds the moment at which this node's table is as fresh as an ordered request would find it.

A read passes three steps, and waits wherever one is not possible yet:

1. *Its own node's messages* about the name are applied, so a program sees what it has just done.
2. *The table is current.* A change that others can observe is confirmed only when all members have it. So this
   table has all that were confirmed in its view, and one round trip proves that no later view had begun (O1).
3. *The name is settled:* all members have its locks, no overdue lock is among its holders, and no node that has
   vanished can still have a holder (O2, O3).

The caller then looks at the table, and replies when all members have that position (O4).

A *probe* is an ordered KEEP for a lock that does not exist. It changes nothing, but makes a private name shared. It
also replaces the round trip where the ring cannot make one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from dlm.node.locks.deferred_replies import known_here
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.observing.rows import shared
from dlm.node.stop_phase import Stop
from dlm.table.copies.outbox import Mark
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica, State
from dlm.table.messages import Kind
from dlm.table.names.directory import PRIVATE, SHARED
from dlm.types.recipe_names import ELECTION, SUFFIXES
from vsync.types.views import NO_RING

RETRY_US = 10_000  #: between looks at a name that waits for a lease, a grace period or a recovery
AT_ONCE = 128  #: reads that are continued in one turn
_LEADER = SUFFIXES[ELECTION]
_PROBE = 0, 0, 0, 0, b"probe"  #: the fields of that KEEP after its name. No session has the number 0


@dataclass(slots=True)
class _Trip:
    """One round trip, for all reads that had begun before it."""

    membership: int = -1  #: in which it has succeeded; see ``start_over``
    mark: Mark = NO_RING, 0  #: of the probe that has replaced it
    is_ordered: bool = False  #: there was such a probe


@dataclass(slots=True, eq=False)
class Read:
    """One request that needs a current table."""

    session: int
    key: bytes
    on_ready: Callable[[Read], None]  #: It must call ``Reads.finish``, now or later. Until then it can be repeated.
    on_cut_off: Callable[[Read], None]  #: The node has no quorum. The read goes on unless this finishes it.
    shows_holders: bool = True  #: else it needs only the value of a fact, which no overdue lock affects
    mark: Mark = NO_RING, 0  #: the messages that have to be applied first
    trip: _Trip = field(default_factory=_Trip)


Queue = dict[Read, None]  #: Oldest first. A view moves whole queues, so it costs no call for each read.


class Reads:
    """The unanswered reads of one node. Each is in exactly one queue, and may also be ``_untold``."""

    def __init__(self, replica: Replica, parked: ParkedLocks, stop: Stop) -> None:
        self._replica, self._parked, self._stop = replica, parked, stop
        self._open: dict[int, Queue] = {}  # by session
        self._due: Queue = {}
        self._behind: Queue = {}  # until the table has applied more than ``_applied``
        self._delayed: Queue = {}  # until ``_retry_at``
        self._before_trip: Queue = {}
        self._in_trip: Queue = {}
        self._ready: Queue = {}  # their replies wait for all members
        self._untold: Queue = {}  # they have yet to hear that the node has no quorum
        self._trip: _Trip | None = None  # the one that is in flight
        self._next_trip = _Trip()
        self._applied = self._retry_at = self._membership = 0
        replica.schedule.add(Stage.LOCKS, self, "are_waiting", self._next_deadline, self._run)
        replica.schedule.add(Stage.BACKGROUND, self, "_untold", lambda: replica.now, self._tell_cut_off)

    @property
    def are_waiting(self) -> bool:
        """True if a read needs a turn, now or later."""
        return bool(self._due or self._behind or self._delayed or (self._before_trip and self._trip is None))

    def add(self, read: Read) -> None:
        """Begin a read."""
        replica = self._replica
        self._open.setdefault(read.session, {})[read] = None
        if read.key in replica.outbox.under_way:
            read.mark = replica.outbox.mark()
        if self._lacks_quorum():
            read.on_cut_off(read)
        self._advance(read)
        self._begin_trip()

    def is_open(self, read: Read) -> bool:
        """False after ``finish``, and when its session has closed."""
        return read in self._open.get(read.session, ())

    def finish(self, read: Read) -> None:
        """The read has its reply, or is not needed any more."""
        if self.is_open(read):
            del self._open[read.session][read]
            if not self._open[read.session]:
                del self._open[read.session]
            for queue in (*self._queues(), self._untold):
                if queue:
                    queue.pop(read, None)

    def close(self, session: int) -> None:
        """A client has gone."""
        for read in list(self._open.get(session, ())):
            self.finish(read)

    def _queues(self) -> tuple[Queue, ...]:
        return self._due, self._behind, self._delayed, self._before_trip, self._in_trip, self._ready

    # -- views

    def frozen(self) -> None:
        """The node has left its primary view, or that view has no table."""
        if self._lacks_quorum():
            for queue in self._queues():
                self._untold |= queue
            self._tell_cut_off(self._replica.now)

    def _tell_cut_off(self, now: int) -> None:
        if not self._lacks_quorum():
            self._untold.clear()
        for _ in range(min(len(self._untold), AT_ONCE)):
            read, _ = self._untold.popitem()
            read.on_cut_off(read)
        self._replica.schedule.invalidate()

    def start_over(self) -> None:
        """This node's membership has ended, and with it the probes and the replies that waited for all members."""
        self._membership += 1
        self._make_due(self._behind)
        self._make_due(self._ready)

    def _lacks_quorum(self) -> bool:
        return self._replica.state is State.NO_QUORUM or self._replica.store.waits_for_copies

    # -- the three steps

    def _advance(self, read: Read) -> None:
        outbox, trip = self._replica.outbox, read.trip
        if not self.is_open(read):
            return
        # No holder can change a fact without a quorum, so a vanished node cannot have a newer value.
        is_fact = not read.shows_holders and read.key in self._replica.table.facts.rows
        if not (outbox.passed(read.mark) and outbox.passed(trip.mark)):
            self._queue(read, self._behind)
        elif not self.may_tell(() if is_fact else (read.key,)):
            self._queue(read, self._delayed)
        elif trip.membership != self._membership:
            self._queue(read, self._before_trip)
            read.trip = self._next_trip
        elif not trip.is_ordered and self._may_be_unknown(read.key):
            read.trip = self._with_probe(_Trip(self._membership), read.key)
            self._queue(read, self._behind)
        elif not self.is_shared(read.key) or (read.shows_holders and self.expire_overdue((read.key,))):
            self._queue(read, self._behind)
        else:
            self._ready[read] = None
            read.on_ready(read)

    def _begin_trip(self) -> None:
        if self._before_trip and self._trip is None:
            self._trip, self._next_trip = self._next_trip, _Trip()
            self._in_trip, self._before_trip = self._before_trip, {}
            self._replica.host.confirm_view(partial(self._end_trip, self._membership))

    def _end_trip(self, membership: int, is_confirmed: bool) -> None:
        """This is no input of the lock service, so it may come in the middle of a long event or a view change."""
        replica, trip, self._trip = self._replica, self._trip, None
        assert trip is not None
        replica.now = replica.table.now = replica.host.now
        if is_confirmed:
            trip.membership = membership
        elif self._in_trip and replica.complete:
            self._with_probe(trip, next(iter(self._in_trip)).key).membership = self._membership
        self._make_due(self._in_trip)
        if is_confirmed and not replica.backlog.busy:
            self._continue()

    def _with_probe(self, trip: _Trip, key: bytes) -> _Trip:
        self._replica.send(Kind.KEEP, (key, *_PROBE), (key,))
        trip.mark, trip.is_ordered = self._replica.outbox.mark(), True
        return trip

    def _may_be_unknown(self, key: bytes) -> bool:
        """True if a leader may have announced itself by a conversion, on a private name that has yet to arrive."""
        table = self._replica.table
        return key.endswith(_LEADER) and not table.spaces.options(key).settles and table.peek(key) is None

    def may_tell(self, keys: Iterable[bytes]) -> bool:
        """True if no holder of these names can be missing from the table. A grant waits for the same reasons."""
        replica, lease, table = self._replica, self._replica.lease, self._replica.table
        if not (replica.may_reply and replica.complete) or replica.provisional.state is not None:
            return False
        if self._stop.is_leaving or replica.now >= lease.deadline:
            return False
        for key in keys:
            table.peek(key)  # a deferred change may note that a failure affects the name
            if replica.now < lease.grace_until and not known_here(replica, key):
                return False
            if replica.former_holders.waits and replica.former_holders.may_hold(key):
                return False
            if table.failures.all and table.failures.affects(key):
                return False
        return True

    def is_shared(self, key: bytes) -> bool:
        """False if only the master of a name has its locks. They are then requested."""
        replica, entry = self._replica, self._replica.table.peek(key)
        if entry is not None and entry.placement is PRIVATE and not replica.outbox.bodies(Kind.KEEP, key):
            replica.send(Kind.KEEP, (key, *_PROBE), (key,))
        return entry is None or entry.placement is SHARED

    def expire_overdue(self, keys: Iterable[bytes]) -> bool:
        """Send EXPIRE for the overdue locks of these names, and return True if there are any.

        Merely hiding such a lock would not do, because a late RESUME could bring it back (M24).
        """
        table = self._replica.table
        overdue = table.waits.overdue
        found = [each for key in keys if (each := shared(table, key)) in overdue.held] if overdue.held else []
        for resource in found:
            for lock in overdue.suspended(resource):
                self._parked.expire(lock)
        return bool(found)

    # -- waiting

    def _queue(self, read: Read, queue: Queue) -> None:
        if queue is self._behind and not queue:
            self._applied = self._replica.table.applied
        if queue is self._delayed and not queue:
            self._retry_at = self._replica.now + RETRY_US
        queue[read] = None
        if queue is not self._before_trip:  # the end of the round trip in flight does that
            self._replica.schedule.invalidate()

    def _make_due(self, queue: Queue) -> None:
        self._due |= queue
        queue.clear()
        self._replica.schedule.invalidate()

    def _next_deadline(self) -> int | None:
        has_caught_up = self._behind and self._replica.table.applied != self._applied
        if self._due or has_caught_up or (self._before_trip and self._trip is None):
            return self._replica.now
        return self._retry_at if self._delayed else None

    def _run(self, now: int) -> None:
        if self._behind and self._replica.table.applied != self._applied:
            self._make_due(self._behind)
        if self._delayed and now >= self._retry_at:
            self._make_due(self._delayed)
        self._continue()
        self._begin_trip()

    def _continue(self) -> None:
        for read in list(islice(self._due, AT_ONCE)):
            if read in self._due:
                del self._due[read]
                self._advance(read)
