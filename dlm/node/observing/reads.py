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

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from dlm.node.locks.deferred_replies import known_here
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.observing.rows import shared
from dlm.node.stop_phase import Stop
from dlm.table.copies.outbox import Mark
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica, State
from dlm.table.messages import Kind
from dlm.table.names.directory import PRIVATE, SHARED
from vsync.types.views import NO_RING

RETRY_US = 10_000  #: between looks at a name that waits for a lease, a grace period or a recovery
AT_ONCE = 128  #: reads that are continued in one turn
_PROBE = 0, 0, 0, 0, b"probe"  #: the fields of that KEEP after its name. No session has the number 0


@dataclass(slots=True, eq=False)
class Read:
    """One request that needs a current table."""

    session: int
    key: bytes
    on_ready: Callable[[Read], None]  #: It must call ``Reads.finish``, now or later.
    on_cut_off: Callable[[Read], None]  #: The node has no quorum. The read goes on unless this finishes it.
    shows_holders: bool = True  #: else it needs only the value of a fact, which no overdue lock affects
    is_current: bool = False
    is_active: bool = False  #: it is in a queue or in a round trip
    mark: Mark = NO_RING, 0  #: the messages that have to be applied first


class Reads:
    """The unanswered reads of one node."""

    def __init__(self, replica: Replica, parked: ParkedLocks, stop: Stop) -> None:
        self._replica, self._parked, self._stop = replica, parked, stop
        self._open: dict[int, dict[Read, None]] = {}  # by session
        self._due: deque[Read] = deque()
        self._behind: list[Read] = []  # until the table has applied more than ``_applied``
        self._delayed: list[Read] = []  # until ``_retry_at``
        self._applied = self._retry_at = 0
        self.are_waiting = False
        replica.schedule.add(Stage.LOCKS, self, "are_waiting", self._next_deadline, self._run)

    def add(self, read: Read) -> None:
        """Begin a read."""
        replica = self._replica
        self._open.setdefault(read.session, {})[read] = None
        if read.key in replica.outbox.under_way:
            read.mark = replica.outbox.mark()
        if self._lacks_quorum():
            read.on_cut_off(read)
        self._advance(read)

    def is_open(self, read: Read) -> bool:
        """False after ``finish``, and when its session has closed."""
        return read in self._open.get(read.session, ())

    def finish(self, read: Read) -> None:
        """The read has its reply, or is not needed any more."""
        if self.is_open(read):
            del self._open[read.session][read]
            if not self._open[read.session]:
                del self._open[read.session]

    def close(self, session: int) -> None:
        """A client has gone."""
        self._open.pop(session, None)

    # -- views

    def frozen(self) -> None:
        """The node has left its primary view, or that view has no table."""
        for read in self._all() if self._lacks_quorum() else ():
            read.on_cut_off(read)

    def start_over(self) -> None:
        """This node's membership has ended, and with it the probes and the replies that waited for all members."""
        self._applied = -1
        for read in self._all():
            read.is_current = False
            if not read.is_active:
                self._queue(read, self._due)

    def _all(self) -> list[Read]:
        return [read for reads in self._open.values() for read in reads]

    def _lacks_quorum(self) -> bool:
        return self._replica.state is State.NO_QUORUM or self._replica.store.waits_for_copies

    # -- the three steps

    def _advance(self, read: Read) -> None:
        replica, read.is_active = self._replica, False
        if not self.is_open(read):
            return
        if not replica.outbox.passed(read.mark):
            self._queue(read, self._behind)
        elif not self.may_tell((read.key,)):
            self._queue(read, self._delayed)
        elif not read.is_current:
            read.is_active = True
            replica.host.confirm_view(partial(self._confirmed, read))
        elif not self.is_shared(read.key) or (read.shows_holders and self.expire_overdue((read.key,))):
            self._queue(read, self._behind)
        else:
            read.on_ready(read)

    def _confirmed(self, read: Read, is_confirmed: bool) -> None:
        """This is no input of the lock service, so it may come in the middle of a long event or a view change."""
        replica = self._replica
        replica.now = replica.table.now = replica.host.now
        read.is_current = is_confirmed or replica.complete
        if not is_confirmed:
            replica.send(Kind.KEEP, (read.key, *_PROBE), (read.key,))
            read.mark = replica.outbox.mark()
        if is_confirmed and not replica.backlog.busy:
            self._advance(read)
        else:
            self._queue(read, self._due)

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

    def _queue(self, read: Read, queue: list[Read] | deque[Read]) -> None:
        if queue is self._behind and not queue:
            self._applied = self._replica.table.applied
        if queue is self._delayed and not queue:
            self._retry_at = self._replica.now + RETRY_US
        queue.append(read)
        read.is_active = self.are_waiting = True
        self._replica.schedule.invalidate()

    def _next_deadline(self) -> int | None:
        if self._due or (self._behind and self._replica.table.applied != self._applied):
            return self._replica.now
        return self._retry_at if self._delayed else None

    def _run(self, now: int) -> None:
        if self._behind and self._replica.table.applied != self._applied:
            self._due += self._behind
            self._behind.clear()
        if self._delayed and now >= self._retry_at:
            self._due += self._delayed
            self._delayed.clear()
        for _ in range(min(len(self._due), AT_ONCE)):
            self._advance(self._due.popleft())
        self.are_waiting = bool(self._due or self._behind or self._delayed)
