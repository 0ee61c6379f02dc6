"""Frees the locks whose hold limit (``max_hold``) has expired. docs/design/hold-limits.md has the rules.

The handle has expired by its own clock before that (H1). So unlike a break, this waits for no confirmation, lease
or keep time. The table does not know the limit: each RESUME tells the next node what is left of it, and a
renewal concerns only the node that has the lock.
"""

from __future__ import annotations

from itertools import islice

from dlm.node.jobs import WINDOW
from dlm.node.locks.handles import Handle, Request, Sessions
from dlm.node.locks.operations import Operations
from dlm.node.locks.parked_locks import AT_ONCE
from dlm.node.locks.replies import Replies
from dlm.node.locks.request_timeouts import Entry, Timeouts
from dlm.node.locks.taken_locks import TakenLocks
from dlm.protocol.modes import IVVALBLK
from dlm.table.copies.lease import DRIFT, GRANULARITY_US, stretched
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.grants.lock import NOBODY, Lock
from dlm.table.messages import RESUME, Kind
from dlm.table.names.history import Held

PAUSE_US = 5_000  #: while too many messages of this node are under way
WITHDRAWAL_US = 200_000  #: How long an expired lock waits, at most, for the end of its worker's requests.
RETRY_US = 20_000  #: until the next look at a lock that is about to be parked


class HoldLimits(Timeouts):
    """The timers of one node's locks with a hold limit."""

    def __init__(
        self, replica: Replica, sessions: Sessions, replies: Replies, operations: Operations, taken: TakenLocks
    ) -> None:
        super().__init__()
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._operations = operations
        self._taken = taken
        self._paused_until = 0
        replica.schedule.add(Stage.LOCKS, self, "watching", self.next_deadline, self.run, quiet=True)

    def end_of(self, hold_us: int) -> int:
        """Return when ``hold_us`` from now have certainly passed. Even a local client may have its own clock."""
        return self._replica.now + stretched(hold_us)

    def left_us(self, handle: Handle) -> int:
        """Return for how long the lock certainly stays, on the clock of its client. This reverses ``end_of``."""
        return max(handle.hold_until - GRANULARITY_US - self._replica.now, 0) * DRIFT[1] // DRIFT[0]

    def granted(self, handle: Handle, request: Request) -> None:
        """Start the timer, because the client is told about the lock. That of a RESUME counts from its arrival."""
        if request.kind is not RESUME:
            handle.hold_until = self.end_of(request.hold_us)
        self.add_at(self._due(handle), handle, request)
        self._replica.schedule.invalidate()

    def renew(self, handle: Handle, hold_us: int) -> None:
        """Let a lock stay for so long from now. Its timer finds that out when it fires."""
        handle.hold_until = max(handle.hold_until, self.end_of(hold_us))

    def _due(self, handle: Handle) -> int:
        """The lock delay applies, because the holder's work may still be running."""
        return handle.hold_until + 1000 * self._replica.table.spaces.options(handle.key).lock_delay_ms

    def next_deadline(self) -> int | None:
        """Return when ``run`` has something to do, or earlier."""
        due = super().next_deadline()
        return due if due is None else max(due, self._paused_until)

    def run(self, now: int) -> None:
        """Free some of the locks whose time is over."""
        most = AT_ONCE
        if len(self._replica.outbox) >= WINDOW:  # only slow down, because busy clients can keep it that long
            if now < self._paused_until:
                return
            most, self._paused_until = 1, now + PAUSE_US
        has_withdrawn = False
        for _, _, handle, request in self.due(now, most):
            if (due := self._due(handle)) > now:
                self.add_at(due, handle, request)
            elif (
                handle.label
                and now < due + WITHDRAWAL_US
                and (has_withdrawn := has_withdrawn or self._withdraw_requests(handle.session))
            ):
                self.add_at(now + PAUSE_US, handle, request)
            elif self._is_in_session(handle):
                self._free(handle)
            elif (lock := self._kept_lock(handle)) is not None and lock.kept is not None:
                if lock.key[0] == NOBODY:
                    self._replica.send(Kind.EXPIRE, (handle.key, *lock.key[1:], 0, 0, lock.kept.ticket))
                else:
                    self.add_at(now + RETRY_US, handle, request)

    def _withdraw_requests(self, session: int) -> bool:
        """End some of a paused worker's requests for shards, and return True if there were any.

        A shard would otherwise pass from one of them to the next, and stay unserved for a limit each time.
        """
        handles = self._sessions[session].handles.busy() if session in self._sessions else ()
        waiting = (
            each for each in handles if each.label and each.request and each.request.gate and not each.ending
        )
        for handle in (found := list(islice(waiting, WINDOW))):
            self._operations.end_request(handle, "canceled", "the program was paused for its max_pause")
        return bool(found)

    def _free(self, handle: Handle) -> None:
        which = handle.session, handle.h
        if which in self._taken.unreleased:  # it was broken before, and now its handle is certain to be invalid
            self._taken.released(*which)
        else:
            who = self._sessions[handle.session].who
            held = Held(handle.mode, handle.fence, who.pid, who.name)
            self._replica.table.history.expired(handle.key, (self._replica.me, *which), held)
            self._replies.losses.add(handle, "max_hold")
            self._replica.host.push(handle.session, "dlm", "lost", {"h": handle.h, "reason": "max_hold"})
            self._operations.unlock(handle, 0, IVVALBLK, None)

    def is_pending(self, entry: Entry) -> bool:
        """True if the lock is still held, or has outlived its session (H4)."""
        handle = entry[2]
        return not handle.ending and (self._is_in_session(handle) or self._kept_lock(handle) is not None)

    def _is_in_session(self, handle: Handle) -> bool:
        return self._sessions.find(handle.session, handle.h) is handle

    def _kept_lock(self, handle: Handle) -> Lock | None:
        """Return the kept lock of a handle that has ended, unless another session has had it since.

        That session has a timer of its own, and may have renewed the limit (H7).
        """
        entry, own = self._replica.table.peek(handle.key), (self._replica.me, handle.session, handle.h)
        for lock in entry.resource.locks.values() if entry is not None and entry.resource is not None else ():
            if lock.kept is not None and lock.fence == handle.fence and (lock.key[0] == NOBODY or lock.key == own):
                move = lock.key[1] - 1 if lock.key[0] == NOBODY else lock.kept.move  # the key survives a seal
                return lock if (lock.kept.ticket, move) in handle.tickets else None
        return None
