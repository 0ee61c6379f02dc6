"""How a node takes a lock away from one of its clients, which may be stopped.

The handle must not be valid any more when the table gives the lock to others. So the node pushes the loss, and
releases the lock only when the client has confirmed that, or when the lease that it has now is over.

A later lease must not make the handle valid again. So the node marks the lock in the idle page. If it cannot, it
does not extend the lease of that session until the client confirms. That suspends the session's other locks.
"""

from __future__ import annotations

from heapq import heappop, heappush

from dlm import idle_page
from dlm.modes import IVVALBLK
from dlm.node.handles import Handle, Sessions
from dlm.node.idle_locks import AT_ONCE, IdleLocks, Which
from dlm.node.operations import Operations
from dlm.replication.replica import Replica

__all__ = ["BrokenLocks"]


class BrokenLocks:
    """The broken locks of one node's clients, until they are released and their clients know it."""

    def __init__(
        self,
        replica: Replica,
        sessions: Sessions,
        operations: Operations,
        idle: IdleLocks,
        lease_ends: dict[int, int],
    ) -> None:
        self._replica = replica
        self._sessions = sessions
        self._operations = operations
        self._idle = idle
        self.unreleased: dict[Which, tuple[bytes, int]] = {}  #: the name, and when the lock is released
        self._lease_ends = lease_ends
        self.count = 0
        self._unmarked: dict[int, set[int]] = {}  #: by session: the unconfirmed handles that keep its lease back
        self._marks = idle.marks
        self._due: list[tuple[int, Which]] = []  #: a heap; it also has times that no longer count

    def begin(self, handle: Handle) -> None:
        """Break a lock that a client holds. It must not be cached any more."""
        session, until = handle.session, self._replica.lease.given_until
        if not self._mark(session, handle.h):
            until = self._lease_ends.setdefault(session, until)
            self._unmarked.setdefault(session, set()).add(handle.h)
        self.count += 1
        self._replica.host.push(session, "dlm", "lost", {"h": handle.h, "reason": "broken"})
        self._release_at((session, handle.h), handle.key, until + self._delay(handle.key))

    def begin_orphan(self, which: Which, key: bytes) -> None:
        """Break an orphan. It has no client to wait for."""
        self.count += 1
        self._release_at(which, key, self._replica.now)

    def _mark(self, session: int, h: int) -> bool:
        """Mark a lock in the idle page. False if its client would not look, or another mark has the slot."""
        client, slot = self._sessions[session], h % idle_page.SLOTS
        page = client.who.shared
        if page is None or not client.reads_marks or slot in self._marks.get(session, ()):
            return False
        self._idle.take_back((session, idle_page.occupant(page, h)))
        self._marks.setdefault(session, {})[slot] = h
        idle_page.mark_broken(page, h)
        return True

    def _delay(self, key: bytes) -> int:
        return 1000 * self._replica.table.spaces.options(key).lock_delay_ms

    # -- what the client does

    def confirmed(self, session: int, h: int) -> None:
        """The client will never again take this handle for valid."""
        if self._marks.get(session, {}).get(h % idle_page.SLOTS) == h:
            del self._marks[session][h % idle_page.SLOTS]
            if not self._marks[session]:
                del self._marks[session]
        elif h in self._unmarked.get(session, ()):
            self._unmarked[session].remove(h)
            if not self._unmarked[session]:
                del self._unmarked[session], self._lease_ends[session]
                self._replica.host.push(session, "dlm", "resumed", {})  # with a frame its lease is published
        if (session, h) in self.unreleased:
            key, due = self.unreleased[session, h]
            self._release_at((session, h), key, min(due, self._replica.now + self._delay(key)))

    def released(self, session: int, h: int) -> None:
        """The client releases a handle. If that was broken, it ends now and writes no value."""
        self.confirmed(session, h)
        if (session, h) in self.unreleased:
            self._release((session, h))

    def close(self, session: int) -> None:
        """A client has gone. A broken lock leaves no orphan."""
        for which in [which for which in self.unreleased if which[0] == session]:
            self._release(which)
        for by_session in (self._marks, self._unmarked, self._lease_ends):
            by_session.pop(session, None)

    # -- the release

    def _release_at(self, which: Which, key: bytes, due: int) -> None:
        if not self.unreleased:
            self._due.clear()
        heappush(self._due, (due, which))
        self.unreleased[which] = key, due

    def _release(self, which: Which) -> None:
        key, _ = self.unreleased.pop(which)
        handle = self._sessions.find(*which)
        if handle is None:
            self._operations.closings.finish_name(key)
            self._operations.drop_orphan(*which)
        elif not handle.ending:
            self._operations.unlock(handle, 0, IVVALBLK, None)

    def run(self, now: int) -> None:
        """Release some of those whose time has come."""
        for _ in range(AT_ONCE):
            if not self._due or now < self._due[0][0]:
                return
            due, which = heappop(self._due)
            if which in self.unreleased and self.unreleased[which][1] == due:
                self._release(which)

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        return self._due[0][0] if self.unreleased else None
