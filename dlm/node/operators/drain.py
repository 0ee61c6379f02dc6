"""A node that is about to be restarted *drains*: it gives no new locks, and says who still holds one.

Requests are refused as by a node that leaves, so clients treat the daemon as away and try again within their
patience. NL locks exclude nobody. They are still given, and nobody waits for them; nor for kept locks.

With a keep time a planned stop begins with a drain of its own, which gives no NL locks either.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from typing import Any

from dlm.node.jobs import PacedJobs
from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.handles import Handle, Session, Sessions
from dlm.node.locks.lockspace_visibility import may_see
from dlm.node.locks.operations import Operations
from dlm.node.locks.replies import Replies
from dlm.node.operators.restart_size import restart_warnings
from dlm.node.stop_phase import BY_STOP, Stop
from dlm.protocol import arguments
from dlm.protocol.modes import NAMES, NL, NONE, ORPHAN
from dlm.table.copies.table_copy import Replica
from dlm.table.messages import LOCK, split_key
from dlm.table.turn_budget import ITEM_COST
from dlm.types.names import name_text
from dlm.types.status import HeldRow
from vsync.quorum.policy import evaluate_without
from vsync.types.status.node import Draining

MAX_ROWS = 50  #: in one reply
PER_SESSION = 3


class Drain:
    """The drain of one node. It lasts until it is undone, or the node ends."""

    def __init__(
        self, replica: Replica, sessions: Sessions, replies: Replies, operations: Operations, cached: CachedLocks,
        jobs: PacedJobs, stop: Stop,
    ) -> None:  # fmt: skip
        self._jobs = jobs
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._operations = operations
        self._cached = cached
        self._stop = stop
        self._since = 0

    def switch(self, on: bool, by: str) -> None:
        """Begin or undo it."""
        if on != bool(self._stop.drained_by) and self._stop.drained_by != BY_STOP:
            self._stop.drained_by, self._since = by if on else "", self._replica.now
            self._replica.host.event("dlm.draining" if on else "dlm.drain_undone", by=by)

    def stop(self) -> Iterator[int]:
        """A job: the node is about to stop. Withdraw the requests that wait, and take the cached locks back."""
        self._stop.drained_by, self._since = BY_STOP, self._replica.now
        yield from self._withdraw_requests()
        yield from self._cached.of_lockspace()

    def status(self) -> Draining | None:
        """Return how long ago it began, and who began it."""
        by = self._stop.drained_by
        return {"since_us": self._replica.now - self._since, "by": by} if by else None

    def check(self, session: int, verb: str, args: Mapping[str, Any]) -> None:
        """Refuse a request that would make a new holder, before its other arguments are checked."""
        handle = self._sessions.find(session, arguments.number(args, "h", 1)) if verb == "convert" else None
        new = verb == "lock" or (handle is not None and handle.mode == NL)
        including_nl = verb == "lock" and self._stop.drained_by == BY_STOP
        if verb == "lock_all" or (new and (arguments.mode(args) != NL or including_nl)):
            self._stop.admit(verb)

    def report(self, session: int, rid: int) -> None:
        """End what needs no holder's consent. Then reply with the locks that are left."""
        self._jobs.start(self._jobs.paced(self._report(session, rid)))

    def _report(self, session: int, rid: int) -> Iterator[int]:
        rows: list[HeldRow] = []
        more = False
        if self._stop.drained_by:
            yield from self._withdraw_requests()
            yield from self._cached.of_lockspace()
            more = yield from self._find_holders(self._sessions.get(session), rows)
        keep_us = yield from self._shortest_keep_time()
        host = self._replica.host
        after = evaluate_without(host.view, host.me.node) if host.view is not None and host.view.primary else None
        quorum = after and {"primary": after.primary, "why": after.why}
        report = {"draining": self.status(), "held": rows, "more": more, "without_node": quorum}
        kept = sum(len(each.kept) for each in self._sessions.values())
        table = self._replica.table
        sizes = {"kept": kept, "names": len(table.names), "keep_us": keep_us}
        warnings = restart_warnings(self._replica, self._sessions, keep_us)
        host.reply(session, rid, report | sizes | {"warnings": warnings})

    def _shortest_keep_time(self) -> Generator[int, None, int]:
        """Return how long a restart may take, in µs. A lock can have less than the cluster's keep time."""
        shortest = self._replica.keep.setting
        limits = {(each.session, each.h): each.hold_until for each in self._sessions.busy() if each.hold_until}
        for lock in list(self._replica.table.waits.kept):
            if lock.key[0] == self._replica.me and lock.kept is not None and lock.kept.keep_ms:
                until = limits.get(lock.key[1:])
                limit_ends_first = until is not None and until <= self._replica.now + 1000 * lock.kept.keep_ms
                if not limit_ends_first:  # else no restart is too slow for it
                    shortest = min(shortest, 1000 * lock.kept.keep_ms)
            yield 1
        return shortest

    def _withdraw_requests(self) -> Iterator[int]:
        """Else a waiting request could be granted after the last holder has gone.

        A stop also withdraws requests for NL locks, because a client with a pending request is never ready.
        """
        for session in list(self._sessions.values()):
            for each in session.handles.busy():
                yield ITEM_COST
                first = each.multilock.first if each.multilock else each
                by = self._stop.drained_by
                is_refused = by and _wants_new_lock(each, including_nl=by == BY_STOP)
                if is_refused and self._sessions.find(each.session, each.h) is each:
                    self._replies.refuse(first, "lost", self._stop.refusal("lock"))
                    self._operations.unlock(first, 0, 0, None)

    def _find_holders(self, caller: Session | None, rows: list[HeldRow]) -> Generator[int, None, bool]:
        """Add some locks of each session, and of each former one. Return True if there are more."""
        more = False
        for session in list(self._sessions.values()):
            limit = min(len(rows) + PER_SESSION, MAX_ROWS)
            for h in session.handles.numbers():
                yield ITEM_COST
                handle = session.handles.peek(h) or session.handles.get(h)
                if handle is None or not handle.excludes or (h in session.kept and not handle.keep_rid):
                    continue
                if len(rows) == limit:
                    more = True
                    break
                use = self._cached.uses.get((handle.key, (self._replica.me, handle.session, h)), (0, 0))
                fence = max(handle.fence, use[0])  # each use of a cached lock has a token of its own
                rows.append(self._row(caller, handle.key, session.who.pid, session.who.name, handle.mode, fence))
        yield from self._operations.closings.finish()  # they may leave orphans
        for orphan in self._sessions.orphans.values():
            if not orphan.excludes:
                continue
            if len(rows) == MAX_ROWS:
                return True
            rows.append({**self._row(caller, orphan.key, orphan.pid, "", NONE, 0), "orphan": True})
        return more

    def _row(self, caller: Session | None, key: bytes, pid: int, program: str, mode: int, fence: int) -> HeldRow:
        space, name = split_key(key)
        shown = name_text(name) if may_see(self._replica.table.spaces, caller, space) else None
        held = NAMES[mode] if mode != NONE else None
        return {
            "space": space, "name": shown, "mode": held, "pid": pid, "program": program, "orphan": False,
            "fence": 0 if shown is None else fence,
        }  # fmt: skip


def _wants_new_lock(handle: Handle, *, including_nl: bool) -> bool:
    """True if its request would add a holder. An adoption does not."""
    request = handle.request
    if request is None or handle.ending:
        return False
    return request.kind is LOCK and (including_nl or request.mode != NL) and not request.flags & ORPHAN
