"""Requests to break a lock, and their way to the holder's node.

Only that node knows the lock's user, and can end the handle (``dlm.node.locks.taken_locks``). So the caller's node
sends a BREAK, and the holder's node a BROKEN. Both are like questions: they do not change the table.
The table sees an ordinary release later.

A request names one grant, so a repeated or late one cannot hit the next holder. Its outcome is ``broken``, ``gone``
(nothing to break), ``denied``, or ``again``: the client has to repeat it. The reply ``broken`` waits until all
members have the seal of a kept lock, which could otherwise be resumed after a failure of the holder's node.

An overdue lock has no node, and listings do not show it. A request for the node ``NOBODY`` expires such locks, so
that they cannot be resumed after the break (M24). They were no holders, so the outcome is ``gone``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from dlm.node.inspection import listing
from dlm.node.jobs import PacedJobs
from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.handles import Sessions
from dlm.node.locks.operations import Operations
from dlm.node.locks.orphan_permissions import acting_uid, may_drop
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.locks.replies import Replies
from dlm.node.locks.taken_locks import TakenLocks
from dlm.protocol.arguments import BadArgument
from dlm.protocol.modes import NL, NONE
from dlm.table import bodies
from dlm.table.copies.table_copy import Replica, State
from dlm.table.grants.lock import NOBODY, Key, Lock
from dlm.table.messages import Kind, Message, split_key
from dlm.table.names.directory import Placement
from dlm.table.names.history import Held
from dlm.types.names import name_text
from vsync.helpers.text import as_word
from vsync.service import Credentials, Host
from vsync.types.views import Member, View

DENIED = "another user holds it: only that user, the lockspace's owner, root or the daemon's user may break it"

Send = Callable[[Kind, tuple[Any, ...]], None]


def caller_text(host: Host, who: Credentials) -> str:
    """Return who a client of this node is, for the log and for people."""
    return f"uid {who.uid} ({as_word(who.name)}, pid {who.pid}) at {host.config.name(host.me.node)}"


class Breaks:
    """Both ends of the way: the caller's node and the holder's."""

    def __init__(
        self,
        replica: Replica,
        sessions: Sessions,
        replies: Replies,
        operations: Operations,
        cached: CachedLocks,
        locks: TakenLocks,
        parked: ParkedLocks,
        jobs: PacedJobs,
        send: Send,
    ) -> None:
        self._parked = parked
        self._jobs = jobs
        self._locks = locks
        self._replica = replica
        self._host = replica.host
        self._sessions = sessions
        self._replies = replies
        self._closings = operations.closings
        self._cached = cached
        self._send = send
        self._waiting: dict[int, tuple[int, int]] = {}  #: by ticket: session and request
        self._ticket = 0
        self._members: set[int] = set()

    # -- at the caller's node

    def ask(self, session: int, rid: int, key: bytes, lock: Key, fence: int) -> None:
        """Break a lock, unless it was granted after ``fence``. Raises ``BadArgument``."""
        if self._replica.state is State.NO_QUORUM:
            raise BadArgument("this node is not in a primary view", code="no_quorum")
        overdue = self._overdue(key, lock[2]) if self._replica.open and lock[0] == NOBODY else []
        if not overdue and (not self._replica.open or lock[0] not in self._members):
            self._host.reply(session, rid, {"outcome": "gone" if self._replica.open else "again"})
            return
        who = self._sessions[session].who
        uid = acting_uid(self._replica, who)
        self._ticket += 1
        self._waiting[self._ticket] = session, rid
        if overdue:
            self._jobs.start(self._expire(self._ticket, overdue))
            return
        self._send(Kind.BREAK, bodies.Break(self._ticket, key, lock, fence, uid, caller_text(self._host, who)))

    def _overdue(self, key: bytes, fence: int) -> list[Lock]:
        """Return the overdue locks of a name except NL locks, or only the one with this fencing token."""
        table = self._replica.table
        entry = table.peek(key)
        locks = entry.resource.locks.values() if entry is not None and entry.resource is not None else ()
        overdue = (lock for lock in locks if lock in table.waits.overdue.locks)
        return [lock for lock in overdue if lock.mode != NL and fence in (0, lock.fence)]

    def _expire(self, ticket: int, locks: list[Lock]) -> Iterator[int]:
        """A job. It needs no permission, because any request for the name would do the same."""
        yield from self._parked.expire_all(locks)
        yield from self._jobs.delivered()
        if ticket in self._waiting:
            self._replies.confirmations.reply_when_stable(
                *self._waiting[ticket], partial(self._confirm, ticket, "gone")
            )

    def entered(self, view: View) -> None:
        """A regular view. It may have dropped messages."""
        self._members = set(view.nodes)
        for ticket in list(self._waiting):
            self._reply(ticket, "again")

    def _confirm(self, ticket: int, outcome: str, is_stable: bool) -> None:
        if ticket in self._waiting:  # else a view has come first
            self._reply(ticket, outcome if is_stable else "again")

    def _reply(self, ticket: int, outcome: str) -> None:
        session, rid = self._waiting.pop(ticket)
        if outcome == "denied":
            self._host.refuse(session, rid, "permission", DENIED)
        else:
            self._host.reply(session, rid, {"outcome": outcome})

    # -- at all nodes

    def deliver(self, origin: Member, message: Message) -> None:
        """A BREAK or a BROKEN."""
        if message.kind == Kind.BROKEN:
            node, incarnation, ticket, outcome, note = bodies.read(bodies.Broken, message.body)
            if note is not None and origin != self._host.me:
                key, lock, fields, by = note
                self._note(key, lock, Held(*fields), by)
            if Member(node, incarnation) == self._host.me and ticket in self._waiting:
                if outcome == "broken":
                    self._replies.confirmations.reply_when_stable(
                        *self._waiting[ticket], partial(self._confirm, ticket, outcome)
                    )
                else:
                    self._reply(ticket, outcome)
            return
        ticket, key, lock, fence, uid, by = bodies.read(bodies.Break, message.body)
        if lock[0] == self._replica.me:
            outcome, held = self._break(key, lock, fence, uid)
            if held is not None:
                self._note(key, lock, held, by)
            self._replica.flush()  # a seal may be waiting for its batch, and must precede the answer
            self._send(Kind.BROKEN, bodies.Broken(*origin, ticket, outcome, held and (key, lock, held, by)))

    def _note(self, key: bytes, lock: Key, held: Held, by: str) -> None:
        self._replica.table.history.broke(key, lock, held, by)
        space, name = split_key(key)
        holder = f"pid {held.pid} ({as_word(held.program)}) at {self._host.config.name(lock[0])}"
        self._host.event(
            "dlm.lock_broken", space=space, lock=name_text(name), holder=holder, fence=held.fence, by=by
        )

    # -- at the holder's node

    def _break(self, key: bytes, who: Key, fence: int, uid: int) -> tuple[str, Held | None]:
        """Return the outcome, and the lock if its break begins now."""
        replica, which = self._replica, who[1:]
        if not replica.open:
            return "again", None
        if which in self._locks.unreleased or replica.table.history.was_broken(key, who, fence):
            return "broken", None
        self._cached.take_back(which)
        self._closings.finish_name(key)
        entry, resource = listing.look(replica.table, key)
        if entry is not None and entry.placement is Placement.HANDOVER:
            return "again", None
        lock = resource.locks.get(who) if resource is not None else None
        handle = self._sessions.find(*which)
        holder = handle or self._sessions.orphans.get(*which)
        if handle is not None and handle.resuming:
            return "again", None
        if lock is None or lock.mode == NONE or holder is None or holder.key != key:
            return "gone", None
        present = max(lock.fence, self._cached.uses.get((key, who), (0, 0))[0])
        if present > fence or (handle is not None and (handle.mode == NONE or handle.ending)):
            return "gone", None
        if not may_drop(replica, uid, holder):
            return "denied", None
        if handle is None:
            self._locks.begin_orphan(which, key)
        else:
            self._locks.begin(handle)
        return "broken", Held(lock.mode, present, lock.pid, lock.program)
