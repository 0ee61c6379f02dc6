"""The kept locks of this node's clients (``dlm.table.grants.kept_locks``), and what those clients have to know.

A client that *watches* hears the keep time, and whether the node drains or stops. Before a planned stop it has its
locks kept, and then says that it is ready. The node waits for that, but at most for one lease.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256

from dlm.arguments import BadArgument
from dlm.modes import IVVALBLK
from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.operations import Operations
from dlm.node.locks.taken_locks import TakenLocks
from dlm.replication.replica import Replica
from dlm.table.budget import ITEM_COST
from dlm.table.messages import Kind

__all__ = ["DRAINING", "STOPPING", "KeptLocks", "ticket_of"]

DRAINING, STOPPING = "draining", "stopping"
SECRET = 16  #: bytes
MOST = 1000  #: kept locks of one session; each is on a shared name, and moves by a message of its own


def ticket_of(secret: object) -> bytes:
    """Return what the table knows of a secret. Raises ``BadArgument``."""
    if type(secret) is not bytes or len(secret) != SECRET:
        raise BadArgument(f"secret must be {SECRET} bytes")
    return sha256(secret).digest()[:SECRET]


class KeptLocks:
    """Those of one node."""

    def __init__(self, replica: Replica, sessions: Sessions, operations: Operations, taken: TakenLocks) -> None:
        self._replica = replica
        self._sessions = sessions
        self._operations = operations
        self._taken = taken
        self._watching: dict[int, None] = {}
        self._told = 0, ""  #: the keep time and the phase that watching sessions know
        self._unready: set[int] = set()  #: sessions for which a planned stop waits ..
        self.stops_by = 0  #: .. until then; 0: the node does not stop

    # -- requests

    def keep(self, handle: Handle, rid: int, ticket: bytes, at_most: int) -> None:
        """Ask all members to keep a lock, for the keep time or ``at_most`` µs. Raises ``BadArgument``."""
        replica, kept = self._replica, self._sessions[handle.session].kept
        keep_ms = min(replica.keep.setting, at_most or replica.keep.setting) // 1000
        if not keep_ms or handle.persistent or not replica.table.spaces.options(handle.key).keeps:
            raise BadArgument("this lock cannot be kept: see docs/restarts.md", code="not_supported")
        if handle.keep_rid:
            raise BadArgument("the lock is about to be kept", code="busy")
        if len(kept) >= MOST and handle.h not in kept:
            raise BadArgument(f"a session keeps at most {MOST} locks", code="too_many")
        kept[handle.h], handle.keep_rid = 1000 * keep_ms, rid
        replica.send(Kind.KEEP, (handle.key, handle.session, handle.h, 0, keep_ms, ticket), (handle.key,))

    def step_back(self, handle: Handle) -> None:
        """Make a kept lock an ordinary one. Its client has given up the longer time (M11)."""
        if self._sessions[handle.session].kept.pop(handle.h, None) is not None:
            self._replica.send(Kind.KEEP, (handle.key, handle.session, handle.h, 0, 0, None), (handle.key,))

    def release(self, session: int, prefix: bytes = b"") -> Iterator[int]:
        """A job: a client has ended its handles in one lockspace or in all. So their locks are not parked (M2)."""
        for h in list(self._sessions[session].kept):
            yield ITEM_COST
            handle = self._sessions.find(session, h)
            if handle is not None and handle.key.startswith(prefix):
                self._taken.released(session, h)
                if self._sessions.find(session, h) and not handle.ending:
                    self._operations.unlock(handle, 0, IVVALBLK, None)

    # -- what clients hear

    def watch(self, session: int) -> None:
        """Tell a session the keep time and the phase, now and after each change."""
        self._watching[session] = None
        if any(self._told):
            self._push(session)

    def close(self, session: int) -> None:
        """A client has gone."""
        self._watching.pop(session, None)
        self._unready.discard(session)

    def tell(self, draining: bool) -> None:
        """The keep time or the phase may have changed."""
        news = self._replica.keep.setting, STOPPING if self.stops_by else DRAINING if draining else ""
        if news != self._told:
            self._told = news
            for session in self._watching:
                self._push(session)

    def _push(self, session: int) -> None:
        self._replica.host.push(session, "dlm", "keeping", {"keep_us": self._told[0], "phase": self._told[1]})

    # -- a planned stop

    def begin_stop(self) -> None:
        """Ask the clients to have their locks kept. The node must give no new locks any more."""
        self._unready = {session for session in self._watching if self._sessions[session].handles}
        self.tell(True)

    def ready(self, session: int) -> None:
        """A client has had all its locks kept that can be."""
        self._unready.discard(session)

    def all_ready(self) -> bool:
        """True if all clients are ready, and the table has all that this node has sent."""
        return not (self._unready or len(self._replica.outbox) or self._replica.backlog.busy)
