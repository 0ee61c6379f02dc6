"""Takes locks from this node's clients when their lockspace is released, or they lose access to it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.operations import Operations
from dlm.node.locks.replies import Replies
from dlm.node.locks.taken_locks import TakenLocks
from dlm.node.lockspaces.refusals import refuse
from dlm.protocol.modes import FORCEUNLOCK, IVVALBLK, NONE
from dlm.table.copies.table_copy import Replica
from dlm.table.lockspaces import Space
from dlm.table.messages import Kind
from dlm.table.turn_budget import ITEM_COST


class Revocation:
    """Notifies the holders in a lockspace, breaks their locks, and refuses the requests that wait there."""

    def __init__(
        self,
        replica: Replica,
        sessions: Sessions,
        replies: Replies,
        operations: Operations,
        cached: CachedLocks,
        taken: TakenLocks,
    ) -> None:
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._operations = operations
        self._cached = cached
        self._taken = taken
        self._given_up: dict[str, set[int]] = {}  #: by lockspace: sessions that were told ahead of the table

    def break_kept(self, prefix: bytes) -> Iterator[int]:
        """A job: break the kept locks that this node's clients have in a lockspace."""
        for number, session in sorted(self._sessions.items()):
            for h in list(session.kept):
                yield ITEM_COST
                handle = self._sessions.find(number, h)
                held = handle is not None and handle.mode != NONE and not handle.ending
                if handle and held and handle.key.startswith(prefix) and (number, h) not in self._taken.unreleased:
                    self._taken.begin(handle, "released")

    def give_up(self, name: str) -> None:
        """A forced release waits in the backlog. Holders hear of it now, as other nodes may grant their names."""
        self._cached.forbid_uses(Space(name).prefix)
        users = [number for number, each in self._sessions.items() if name in each.spaces and each.handles]
        if users:
            self._given_up.setdefault(name, set()).update(users)
        self._tell_holders(name, users)

    def _tell_holders(self, name: str, others: Iterable[int] = ()) -> None:
        """Take all locks in a lockspace from this node's clients. ``others``: sessions that hear of it anyway."""
        prefix = Space(name).prefix
        holders = self._taken.holders(prefix)
        for session in sorted({*holders, *others}):
            self._replica.host.push(session, "dlm", "space_lost", {"space": name, "reason": "released"})
            if session in holders:
                self._taken.give_notice(session, prefix, holders[session])

    def end_given_up(self) -> None:
        """End the locks that were given up in vain, because the table has refused the forced release."""
        while self._given_up:
            name, numbers = self._given_up.popitem()
            self._replica.backlog.start(self._break_all(Space(name).prefix, numbers))

    def _break_all(self, prefix: bytes, sessions: set[int]) -> Iterator[int]:
        """A job: cancel requests and break locks. A release would not do: a holder may not have read the push."""
        yield from self._cached.of_lockspace(prefix)
        for number in sorted(sessions & self._sessions.keys()):
            handles = self._sessions[number].handles
            for h in handles.numbers():
                yield ITEM_COST
                handle = handles.peek(h) or handles.get(h)
                if handle is None or handle.ending or not handle.key.startswith(prefix):
                    continue
                if handle.mode == NONE:
                    self._operations.end_request(handle, "canceled")
                elif (number, h) not in self._taken.unreleased:
                    self._taken.begin(handle, "released")

    def ended(self, name: str) -> None:
        """The lockspace is no more: its locks are lost, and waiting requests are refused."""
        space = Space(name)
        self._given_up.pop(name, None)
        self._cached.gone(space.prefix)
        backlog, sessions = self._replica.backlog, self._sessions
        self._tell_holders(name)
        if space.prefix in sessions.orphans.by_space:  # one that is on its way would stay in a new lockspace
            for which in self._replica.outbox.lock_requests(space.prefix):
                self._operations.drop_orphan(*which)
        self._operations.closings.lose_packed(space.prefix, "released")
        backlog.start(self.drop_all(sessions.busy(), "no_space", name))
        for session in sessions.values():
            session.spaces.pop(name, None)

    def drop_all(self, handles: Iterable[Handle], code: str, name: str) -> Iterator[int]:
        """A job: ``_drop`` those of these handles that are in the lockspace."""
        prefix = Space(name).prefix
        for handle in handles:
            if handle.key.startswith(prefix):
                self._drop(handle, code, name)
                yield ITEM_COST
            yield 1

    def _drop(self, handle: Handle, code: str, name: str) -> None:
        """The lock's name is gone. What this node has still on its way for it must not bring it back."""
        replica = self._replica
        if handle.multilock is not None:
            handle.multilock.dissolve()
        if handle.mode == NONE and handle.request is not None:
            refuse(self._replica, handle.session, handle.request.rid, code, name)
            handle.request = None
        self._replies.lose(handle, "released")
        if handle.key in replica.outbox.under_way:
            flags = FORCEUNLOCK | IVVALBLK
            replica.send(Kind.UNLOCK, (handle.key, handle.session, handle.h, 0, flags, None), (handle.key,))
            if handle.session in self._sessions:  # a new handle with its number would take the outcomes for its own
                self._sessions[handle.session].dropped[handle.h] = handle.key
