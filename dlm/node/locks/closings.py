"""End many locks: those of a client that has gone or is done with a lockspace, and those that are lost.

There may be very many of them. So this is a background job: a few locks at once, the rest turn by turn. Any number
of sessions may end together, so those of one user share a window of locks whose END is in flight.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from dlm.node.jobs import WINDOW, PacedJobs
from dlm.node.locks.handles import Handle, Handles, Session, Sessions
from dlm.node.locks.orphans import Orphan
from dlm.node.locks.private_names import PrivateNames
from dlm.node.locks.replies import Replies
from dlm.table import bodies, turn_budget
from dlm.table.copies.outbox import Mark
from dlm.table.copies.table_copy import Replica
from dlm.table.lockspaces import Space
from dlm.table.messages import Kind
from dlm.table.turn_budget import ITEM_COST
from vsync.service import Credentials
from vsync.types.views import RingId

END_BATCH = 128  #: locks in one END message
FEW = 4  #: so many locks need no room in the window, because they cost less than the end of their session


@dataclass(slots=True)
class _Closing:
    """Handles of one session whose locks are being released."""

    handles: Handles
    who: Credentials
    membership: RingId
    unsent: list[tuple[bytes, int]] = field(default_factory=list)  #: for the next END message
    is_urgent: bool = False  #: the session goes on, and its next request must not overtake the first END

    @property
    def needs_room(self) -> bool:
        """True if the next END waits while the window of its user is full."""
        return not self.is_urgent and len(self.unsent) + len(self.handles) > FEW and bool(self.unsent)


class Closings:
    """Sessions, and uses of lockspaces, that are being closed at this node."""

    def __init__(
        self, replica: Replica, sessions: Sessions, replies: Replies, private: PrivateNames, jobs: PacedJobs
    ) -> None:
        self._jobs = jobs
        self._outbox = replica.outbox
        self._replica = replica
        self._host = replica.host
        self._sessions = sessions
        self._replies = replies
        self._private = private
        self._open: dict[Handles, _Closing] = {}
        self._in_flight: dict[int, tuple[int, Mark]] = {}  # by user: at most so many locks, until this has passed

    def close(self, number: int, session: Session) -> None:
        """A client has gone: its locks go, here where this node decides alone, else by messages."""
        if session.handles:
            self._jobs.start(self._close(session.handles, session.who))

    def close_space(self, session: int, space: Space, rid: int) -> None:
        """A client is done with a lockspace: its locks there go as if it had gone. Then it gets its reply."""
        owner = self._sessions[session]
        handles = owner.handles.take(space.prefix, busy=True)
        if handles:
            owner.closing.append(handles)
        self._replica.backlog.start(self._refuse_and_close(handles, owner, rid))

    def awaits_outcome(self, session: int, h: int) -> bool:
        """True if the table may still say something about a closed handle. A new one would take it for its own."""
        owner = self._sessions[session]
        key, table = owner.dropped.get(h), self._replica.table
        if owner.closing:
            owner.closing = [handles for handles in owner.closing if handles]
            if any(h in handles for handles in owner.closing):
                return True
        if key is None:
            return False
        in_flight = key in self._outbox.under_way or key in table.handovers
        return in_flight or h in table.own_locks(key).get(session, ())

    def _refuse_and_close(self, handles: Handles, owner: Session, rid: int) -> Iterator[int]:
        for h in list(owner.dropped):
            yield ITEM_COST
            if not self.awaits_outcome(handles.session, h):
                del owner.dropped[h]
        for handle in handles.busy():
            yield ITEM_COST
            if handle.request is not None or handle.ending:
                owner.dropped[handle.h] = handle.key
            if handle.multilock is not None:
                handle.multilock.dissolve()
            self._replies.closed(handle)
        self._jobs.start(self._close(handles, owner.who, rid))

    def leave_orphan(self, handle: Handle, rid: int) -> None:
        """End the handle of a persistent or kept lock as if its client had gone, and reply to ``rid``."""
        owner = self._sessions[handle.session]
        if handle.request is not None:
            owner.dropped[handle.h] = handle.key
        self._replies.answer_cancel(handle, self._replies.refuse(handle, "canceled"))
        self._replies.deferred.forget(handle)
        owner.handles.pop(handle.h)
        closing = _Closing(owner.handles, owner.who, self._outbox.ring)
        self._release(closing, handle)
        self._send(closing)
        self._host.reply(handle.session, rid, {})

    def finish(self, prefix: bytes = b"") -> Iterator[int]:
        """Steps of a job: finish the closings that have begun, or those with locks in one lockspace."""
        for closing in list(self._open.values()):
            self._send(closing)
            if not prefix or closing.handles.packed_in(prefix) or closing.handles.busy(prefix):
                yield from self._release_all(closing)
            yield 1

    def finish_name(self, key: bytes) -> None:
        """Release the locks on one name now, ahead of their turn."""
        numbers = self._replica.table.own_locks(key) if self._open else {}
        for handles, closing in self._open.items():
            for h in (*numbers.get(handles.session, ()), *(each.h for each in handles.busy(key))):
                if handle := handles.get(h):
                    handles.pop(h)
                    self._release(closing, handle)
            self._send(closing)

    def lose_packed(self, prefix: bytes, reason: str, cause: str = "") -> None:
        """The locks of a lockspace, or all, are gone from the table: end the packed handles and the orphans."""
        self._replies.losses.add_all(prefix, cause or reason)  # also the handles that the caller ends next
        lost = [session.handles.take(prefix, busy=False) for _, session in sorted(self._sessions.items())]
        self._jobs.start(self._forget(lost, reason))
        self._jobs.start(self._forget([handles.take(prefix, busy=False) for handles in self._open], ""))
        self._jobs.start(self._sessions.orphans.forget(prefix))

    def clear(self) -> None:
        """Forget all closings. Their jobs must have been dropped."""
        assert not self._jobs.unfinished
        self._open.clear()
        self._sessions.closing.clear()

    def _forget(self, lost: list[Handles], reason: str) -> Iterator[int]:
        """A job: end handles at rest that have no lock any more. With a reason their clients hear of it."""
        for handles in lost:
            for handle in handles.drain():
                self._sessions.counts.remove(handle)
                if reason and self._sessions.find(handle.session, handle.h) is None:  # else its number is reused
                    self._replies.lose(handle, reason)
                yield ITEM_COST

    def _close(self, handles: Handles, who: Credentials, rid: int = 0) -> Iterator[int]:
        is_urgent = handles.session in self._sessions
        closing = self._open[handles] = _Closing(handles, who, self._outbox.ring, is_urgent=is_urgent)
        self._sessions.closing[handles] = None
        yield from self._release_all(closing)
        del self._open[handles], self._sessions.closing[handles]
        if rid:
            self._host.reply(handles.session, rid, {})

    def _release_all(self, closing: _Closing) -> Iterator[int]:
        for handle in closing.handles.drain():
            self._release(closing, handle)
            if len(closing.unsent) >= END_BATCH:
                yield from self._send_in_turn(closing)
                if len(self._open) > 1:
                    yield turn_budget.TURN_BUDGET  # so that those who wait for the window come before its next END
            yield ITEM_COST
        yield from self._send_in_turn(closing)

    def _send_in_turn(self, closing: _Closing) -> Iterator[int]:
        """Only an END that needs room counts in the window. A flow of the others would keep it full for ever."""
        uid = closing.who.uid
        while closing.needs_room and self._locks_in_flight(uid) >= WINDOW:
            yield from self._jobs.delivered()
        count = self._locks_in_flight(uid) + len(closing.unsent) if closing.needs_room else 0
        self._send(closing)
        if count:
            self._in_flight[uid] = count, self._outbox.mark()

    def _locks_in_flight(self, uid: int) -> int:
        if uid in self._in_flight and self._outbox.passed(self._in_flight[uid][1]):
            del self._in_flight[uid]
        return self._in_flight[uid][0] if uid in self._in_flight else 0

    def _release(self, closing: _Closing, handle: Handle) -> None:
        """Release one lock. A reply that it still waits for is dropped."""
        self._sessions.counts.remove(handle)
        if handle.multilock is not None and handle.outcome is not None:
            for part in handle.multilock.handles:  # their one reply must not be given before their turn
                part.outcome = None
        handle.outcome = None
        self._sessions.drop_ticket(handle)
        self._replies.callbacks.forget(handle)
        if self._outbox.ring != closing.membership or not handle.sent or handle.ending:
            return  # nothing is left of it
        if handle.persistent:
            if handle.session in self._sessions:
                self._sessions[handle.session].left_orphans = True
            orphan = Orphan(handle.key, closing.who.pid, handle.uid, handle.size, handle.excludes)
            self._sessions.orphans.add(handle.session, handle.h, orphan)
        if not self._private.operate_here(Kind.END, handle.key, handle.session, handle.h, 0, 0, None):
            closing.unsent.append((handle.key, handle.h))
            if handle.session in self._sessions and not handle.persistent:  # an orphan keeps its number anyway
                self._sessions[handle.session].dropped[handle.h] = handle.key

    def _send(self, closing: _Closing) -> None:
        locks, closing.unsent, closing.is_urgent = tuple(closing.unsent), [], False
        if locks and self._outbox.ring == closing.membership:
            body = bodies.End(closing.handles.session, locks)
            self._replica.send(Kind.END, body, sorted({key for key, _ in locks}))
