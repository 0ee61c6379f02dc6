"""Keeps the locks of a remote program that stalls right after their grant (M12).

The library asks the node to keep a lock once it has been held for a moment. It cannot do that while C code holds
the GIL, or while the event loop is blocked. So a client gives its node a seed at the start of the session. If the
request for a lock does not arrive in time, the node derives the secret from that seed and sends KEEP itself.
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress

from dlm.node.jobs import WINDOW
from dlm.node.locks.cached_locks import HandleId
from dlm.node.locks.handles import BY_NODE, Handle, Sessions
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.taken_locks import TakenLocks
from dlm.node.lockspaces.access import LockspaceAccess
from dlm.protocol.arguments import BadArgument
from dlm.protocol.keep_secrets import secret_from, ticket_of
from dlm.protocol.modes import NONE
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica

#: As a share of the lease. A running client asks for its lease, and keeps a new lock, in less time than this.
STALL = 3 / 8
PAUSE_US = 5_000  #: While too many messages of this node are in flight.


class StalledHolders:
    """The recent grants of one node to clients that have given it a seed."""

    def __init__(
        self, replica: Replica, sessions: Sessions, kept: KeptLocks, taken: TakenLocks, lockspaces: LockspaceAccess
    ) -> None:
        self._replica = replica
        self._sessions = sessions
        self._kept = kept
        self._taken = taken
        self._lockspaces = lockspaces
        self.seeds: dict[int, bytes] = {}  #: By session.
        self.grants: OrderedDict[HandleId, int] = OrderedDict()  #: The time of each grant, oldest first.
        self._paused_until = 0
        replica.schedule.add(Stage.LOCKS, self, "grants", self.next_deadline, self.run, quiet=True)

    def granted(self, handle: Handle) -> None:
        """A client is told about a new lock."""
        if handle.may_keep and self._replica.keep.setting:
            self.grants[handle.session, handle.h] = self._replica.now
            self._replica.schedule.due_at(self._replica.now + self._stall_us())

    def forget(self, handle: Handle) -> None:
        """The lock has ended, or its client has decided by itself."""
        self.grants.pop((handle.session, handle.h), None)

    def next_deadline(self) -> int | None:
        """Return when ``run`` has something to do."""
        return max(next(iter(self.grants.values())) + self._stall_us(), self._paused_until) if self.grants else None

    def run(self, now: int) -> None:
        """Keep some of the locks that have been held for long enough."""
        for _ in range(WINDOW):
            due = self.next_deadline()
            if due is None or now < due:
                return
            which, granted_at = self.grants.popitem(last=False)
            handle = self._sessions.find(*which)
            if handle is not None and self._needs_keeping(handle) and self._was_alive(handle.session, granted_at):
                with suppress(BadArgument):  # not every lock can be kept
                    self._kept.keep(
                        handle, BY_NODE, ticket_of(secret_from(self.seeds[handle.session], handle.h)), 0
                    )
                if len(self._replica.outbox) >= WINDOW:  # only slow down: busy clients can keep it that long
                    self._paused_until = now + PAUSE_US

    def _needs_keeping(self, handle: Handle) -> bool:
        is_held = handle.mode != NONE and not handle.ending
        is_taken = (handle.session, handle.h) in self._taken.unreleased or self._lockspaces.is_being_forced(
            handle.key
        )
        return is_held and not is_taken and not self._sessions.keep_time(handle)

    def _was_alive(self, session: int, granted_at: int) -> bool:
        """False for a program that was killed, and for a waiter that was dead before its grant.

        Keeping their locks would only make the next holder wait for the keep time.
        """
        last_heard = self._sessions[session].who.last_heard
        heard_at = last_heard() if last_heard is not None else None
        return session in self.seeds and heard_at is not None and heard_at >= granted_at - self._stall_us()

    def _stall_us(self) -> int:
        return int(STALL * self._replica.host.config.timing.lease)
