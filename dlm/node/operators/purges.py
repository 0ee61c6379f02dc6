"""Purges: orphans are dropped on request, and so are all locks of a client. A purge is a background job."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from functools import partial

from dlm.node.jobs import PacedJobs
from dlm.node.locks.cached_locks import AT_ONCE, CachedLocks
from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.operations import Operations
from dlm.node.locks.orphan_permissions import may_drop
from dlm.node.locks.taken_locks import TakenLocks
from dlm.protocol.modes import NONE
from dlm.table.copies.table_copy import Replica
from dlm.table.names.sharded import walk
from dlm.table.turn_budget import ITEM_COST

OTHERS = (
    "the persistent locks of process {} belong to another user: only that user, the lockspace's owner, "
    "root or the daemon's user may purge them"
)


class Purges:
    """The purges of one node."""

    def __init__(
        self, replica: Replica, sessions: Sessions, operations: Operations, cached: CachedLocks, taken: TakenLocks,
        jobs: PacedJobs,
    ) -> None:  # fmt: skip
        self._jobs = jobs
        self._cached = cached
        self._taken = taken
        self._replica = replica
        self._sessions = sessions
        self._operations = operations

    def start(self, pid: int, uid: int = 0, session: int = 0, rid: int = 0) -> None:
        """Drop the orphans of a process, with 0 those of all, as far as this user may. Reply to a client.

        If the process is that client's own, its locks are dropped as well.
        """
        self._jobs.start(self._jobs.paced(self._purge(pid, uid, session, rid)))

    def _purge(self, pid: int, uid: int, session: int, rid: int) -> Iterator[int]:
        own = bool(pid) and session in self._sessions and self._sessions[session].who.pid == pid
        count = (yield from self._drop_handles(session)) if own else 0
        yield from self._operations.closings.finish()
        denied = False
        for former, family in self._sessions.orphans.families():
            one = next(iter(family.values()))
            if pid in (0, one.pid) and may_drop(self._replica, uid, one):
                for h in walk(family):
                    count += self._operations.drop_orphan(former, h)
                    yield ITEM_COST
            elif pid and pid == one.pid:
                denied = True
            yield 1
        if denied and not count and not own:
            self._replica.host.refuse(session, rid, "permission", OTHERS.format(pid), rule="P4")
        elif rid:
            self._taken.after_purge(session, partial(self._replica.host.reply, session, rid, {"purged": count}))

    def _drop_handles(self, session: int) -> Generator[int, None, int]:
        """Take the locks that a client has now. Return how many."""
        handles = self._sessions[session].handles
        numbers = handles.numbers()
        count = len(numbers) - sum(handle.ending for handle in handles.busy())
        for start in range(0, len(numbers), AT_ONCE):
            batch = numbers[start : start + AT_ONCE]
            self._taken.purge(session, [handle for h in batch if (handle := self._holder(session, h))])
            yield len(batch) * ITEM_COST
        return count

    def _holder(self, session: int, h: int) -> Handle | None:
        """Return a handle if its client may rely on it. A request without a grant ends at once."""
        self._cached.take_back((session, h))
        handle = self._sessions.find(session, h)
        if handle is None or handle.ending:
            return None
        if handle.mode == NONE:
            self._operations.end_request(handle)
            return None
        return handle
