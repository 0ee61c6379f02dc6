"""The requests with which this node's clients open, close, change and release lockspaces.

A session has lockspaces *open*. The permission is checked when it opens one, and when an operator changes it. So a
lock request costs one look into the session's dictionary.

Changes of the registry are ordered messages (``dlm.table.lockspaces``). The
node remembers each request under a *ticket* until it can reply. It reports a success only when all members have
the change, and a quorum has stored it. A refusal promises nothing, so it does not wait.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from dlm.node.facts import ACCEPT, doubt_text
from dlm.node.jobs import PacedJobs
from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.deferred_replies import is_changing
from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.lockspace_visibility import may_see
from dlm.node.locks.operations import Operations
from dlm.node.locks.orphan_permissions import administers
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.locks.replies import Replies
from dlm.node.locks.taken_locks import TakenLocks
from dlm.node.lockspaces.refusals import refusal, refuse
from dlm.node.stop_phase import Stop
from dlm.protocol import arguments
from dlm.protocol.modes import FORCEUNLOCK, IVVALBLK, NONE
from dlm.table import bodies, constants
from dlm.table.copies.schedule import Stage
from dlm.table.copies.stored_facts import FACTS_ASIDE
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import (
    AskForLocks,
    KeptInTheWay,
    LockspaceEnded,
    LockspaceEvent,
    LockspaceReply,
    TicketsInTheWay,
)
from dlm.table.lockspace_messages import KEPT, TICKETS, VOID
from dlm.table.lockspace_options import PLAIN, Changes, Configured, Options, Ownership
from dlm.table.lockspaces import CREATE, DEFAULT, EXCLUSIVE, FORCE_OTHERS, OPEN, Space, Spaces
from dlm.table.messages import Kind
from dlm.table.turn_budget import ITEM_COST
from vsync.helpers.text import as_word, shell_words
from vsync.store.copies import all_store
from vsync.types.status.problem import Problem
from vsync.types.views import RingId, View

Made = tuple[int, int, Options]  #: permissions, value limit, options

#: How long a change of options is repeated while tickets are in its way. A node cannot withdraw every ticket.
TICKETS_PATIENCE_US = 60_000_000

_IN_VIEW = {Kind.SPACE_SET: Kind.SPACE_SET_IN_VIEW, Kind.SPACE_RELEASE: Kind.SPACE_RELEASE_IN_VIEW}


@dataclass(slots=True, eq=False)
class Pending:
    """A request about a lockspace that is on its way."""

    session: int
    rid: int
    name: str
    kind: Kind
    body: tuple[Any, ...]
    again: bool = False  #: it may be made twice
    fails: bool = False  #: an error is better than to wait for quorum
    may_create: bool = False
    sent: bool = False
    view: RingId | None = None  #: it counts only in this view
    until: int = 0  #: a change of options is repeated until then while tickets are in its way


class LockspaceAccess:
    """The lockspaces of one node's clients."""

    def __init__(
        self,
        replica: Replica,
        sessions: Sessions,
        replies: Replies,
        operations: Operations,
        cached: CachedLocks,
        taken: TakenLocks,
        kept: KeptLocks,
        parked: ParkedLocks,
        jobs: PacedJobs,
        configured: Configured,
        stop: Stop,
    ) -> None:
        self._stop = stop
        self._jobs = jobs
        self._taken = taken
        self._kept = kept
        self._parked = parked
        self._cached = cached
        self._configured = configured
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._operations = operations
        self.revocation = Revocation(replica, sessions, replies, operations, cached, taken)
        self._pending: dict[int, Pending] = {}
        self._deferred: list[LockspaceReply] = []  #: replies that wait for the view that is being installed
        self._forced: dict[bytes, int] = {}  #: by prefix: until when a forced release lets no further lock be kept
        self.repeats: deque[tuple[int, Callable[[], None]]] = deque()  #: requests that wait for locks, with a time
        self._ticket = 0
        self._view: RingId | None = None  #: the last primary view
        replica.schedule.add(Stage.LOCKS, self, "repeats", self.next_deadline, self.run)

    # -- looked at by every request

    def seen(self, session: int, args: Mapping[str, Any]) -> str:
        """Return the lockspace that a client wants to look into: an open one, or one that it may open."""
        name, spaces = arguments.space(args), self._replica.table.spaces
        if not may_see(spaces, self._sessions[session], name):
            raise refusal("no_space" if spaces.get(name) is None else "permission", name)
        return name

    def limit(self, key: bytes) -> int:
        """How long the value block of this name may be."""
        space = self._replica.table.spaces.get(key[: key.index(0)].decode()) if key[0] else DEFAULT
        return arguments.VALUE_LIMIT if space is None else space.value_limit

    def is_being_forced(self, key: bytes) -> bool:
        """True if a forced release waits until the lockspace of this name has no kept locks."""
        return self._replica.now < self._forced.get(key[: key.index(0) + 1], 0)

    # -- requests

    def open(
        self, session: int, rid: int, name: str, how: int, made: Made = (0, 0, PLAIN), fails: bool = False
    ) -> None:
        """Open a lockspace, making it as ``how`` says, with permissions, value limit and options ``made``.

        What all members have already needs no message. ``fails``: an error is better than to wait for quorum.
        """
        space = self._replica.table.spaces.get(name)
        is_settled = space is not None and space.release is None and not is_changing(self._replica, space.prefix)
        if space is not None and is_settled and how != EXCLUSIVE and self._is_stored(name):
            self._opened(session, rid, space, space.row())
            return
        if how == EXCLUSIVE and name in self._configured.owners:
            refuse(self._replica, session, rid, "space_exists", name)
            return
        if fails and (self._replica.frozen or self._replica.store.waits_for_copies):
            refuse(self._replica, session, rid, "no_quorum", name)
            return
        who = self._sessions[session].who
        body = creation(self._configured, name, self._replica.host.config.answer)
        may_create = how != OPEN and body is None  # what the file declares is created in any case
        body = body or (how, who.uid, who.gid, *made)
        again = how != EXCLUSIVE  # the refusal of an exclusive creation would hide whether it has taken effect
        self._start(Pending(session, rid, name, Kind.SPACE_CREATE, body, again, fails and again, may_create))

    def _is_stored(self, name: str) -> bool:
        """True if the creation of a lockspace is confirmed. Like a lock, an opening waits for no later change."""
        view = self._replica.primary
        return name not in self._replica.table.facts.created or not (view is None or all_store(view, FACTS_ASIDE))

    def close(self, session: int, rid: int, name: str) -> None:
        """Free the session's locks in a lockspace as if the session had ended, and forget that it was open."""
        opened = self._sessions[session].spaces
        space = opened.get(name)
        self._taken.closed_space(session, Space(name).prefix)
        if space is None:
            refuse(self._replica, session, rid, "not_open", name)
            return
        if name != DEFAULT.name:
            del opened[name]
        self._cached.of_session(session)
        self._operations.closings.close_space(session, space, rid)

    def release(self, session: int, rid: int, name: str, force: int) -> None:
        """Release a lockspace: of one's own, or as root. It waits for no quorum."""
        self._jobs.start(self._release_later(session, rid, name, force))

    def _release_later(self, session: int, rid: int, name: str, force: int) -> Iterator[int]:
        """A job: locks that are only waiting to be removed must not keep the lockspace."""
        if force <= FORCE_OTHERS:
            yield from self._cached.of_lockspace(Space(name).prefix)
            yield from self._operations.closings.finish(Space(name).prefix)
        while not force and self._replica.table.pending_up_to:
            yield ITEM_COST - self._replica.table.apply_some(ITEM_COST)
        if session in self._sessions and not self._why_not_released(session, name, force):
            yield from self._parked.expire_lockspace(Space(name).prefix)
        if session in self._sessions:
            self._release(session, rid, name, force)

    def _why_not_released(self, session: int, name: str, force: int) -> str:
        """Return the code with which this node refuses a release; empty if the table has to decide."""
        replica = self._replica
        space = replica.table.spaces.get(name)
        if not replica.open:
            return "no_quorum"
        if space is None:
            return "no_space"
        if not space.owned_by(self._sessions[session].who.uid):
            return "permission"
        if space.shut:
            return "closing"
        if force <= FORCE_OTHERS and self._own_locks(space):
            return "space_busy"
        return "space_waits" if not force and replica.table.failures.keep(name) else ""

    def _release(self, session: int, rid: int, name: str, force: int) -> None:
        if code := self._why_not_released(session, name, force):
            refuse(self._replica, session, rid, code, name)
            return
        space = self._replica.table.spaces.by_name[name]
        space.leaving = space.shut = True  # so that this stays so
        view = None if force else self._view
        self._start(Pending(session, rid, name, Kind.SPACE_RELEASE, (force,), view=view))

    def set_options(self, session: int, rid: int, name: str, changes: Changes, until: int = 0) -> None:
        """Other options for a lockspace: of one's own, or as root, and for ``default`` as the daemon's user."""
        until = until or self._replica.now + TICKETS_PATIENCE_US
        self._jobs.start(self._set_later(session, rid, name, changes, until))

    def _set_later(self, session: int, rid: int, name: str, changes: Changes, until: int) -> Iterator[int]:
        """A job: overdue locks must not keep the lockspace from getting ``fencing`` or ``recovery``."""
        if not PLAIN.changed(changes).keeps and session in self._sessions and not self._why_not_set(session, name):
            yield from self._parked.expire_lockspace(Space(name).prefix)
        if session not in self._sessions:
            return
        if code := self._why_not_set(session, name):
            refuse(self._replica, session, rid, code, name)
            return
        view = self._view if PLAIN.changed(changes).fencing else None
        self._start(Pending(session, rid, name, Kind.SPACE_SET, (changes,), view=view, until=until))

    def _why_not_set(self, session: int, name: str) -> str:
        replica = self._replica
        space, who = replica.table.spaces.get(name), self._sessions[session].who
        if not replica.open:
            return "no_quorum"
        if space is None:
            return "no_space"
        may_set = space.owned_by(who.uid) or (name == DEFAULT.name and administers(replica, who))
        return "" if may_set else "permission"

    def _own_locks(self, space: Space) -> bool:
        """The locks of a node that is leaving have no handles any more, but they last until its goodbye."""
        return self._stop.is_leaving or self._has_handles(space.prefix, lambda handle: not handle.ending)

    def _has_handles(self, prefix: bytes, counts: Callable[[Handle], bool]) -> bool:
        """True if this node has an orphan in the lockspace, a packed handle, or another one that ``counts``."""
        sessions = self._sessions
        return prefix in sessions.orphans.by_space or any(
            handles.packed_in(prefix) or any(map(counts, handles.busy(prefix)))
            for handles in (*(session.handles for session in sessions.values()), *sessions.closing)
        )

    def _start(self, pending: Pending) -> None:
        self._ticket += 1
        self._pending[self._ticket] = pending
        if self._replica.complete:
            self._send(self._ticket, pending)

    def _send(self, ticket: int, pending: Pending) -> None:
        table, name = self._replica.table, pending.name
        if pending.may_create and table.spaces.get(name) is None and table.facts.doubt:  # it may have had an owner
            del self._pending[ticket]
            text = f"cannot create lockspace {name!r}: {doubt_text(table.facts.doubt)}: {ACCEPT}"
            self._replica.host.refuse(pending.session, pending.rid, "outdated", text, space=name)
            return
        pending.sent = True
        kind = pending.kind if pending.view is None else _IN_VIEW[pending.kind]
        self._replica.send(kind, (pending.name, pending.session, ticket, *pending.body, *(pending.view or ())))

    # -- what the table has decided

    def outcome(self, effect: LockspaceEvent) -> None:
        """Something about a lockspace, in its place in the order."""
        if isinstance(effect, LockspaceEnded):
            self._forced.pop(Space(effect.space).prefix, None)
            self.revocation.ended(effect.space)
            self._replica.backlog.then(partial(self._create_configured, effect.space))
        elif isinstance(effect, KeptInTheWay):
            prefix = Space(effect.space).prefix
            self._forced[prefix] = self._replica.lease.all_over(self._replica.now)
            self._jobs.start(self.revocation.break_kept(prefix))
        elif isinstance(effect, TicketsInTheWay):
            self._kept.clear_tickets(Space(effect.space).prefix, may_break=effect.is_release)
        elif isinstance(effect, AskForLocks):
            if self._replica.me in effect.nodes and not self._stop.is_leaving:  # else the goodbye is the answer
                self._jobs.start(self._answer(effect))
        elif effect.node == self._replica.me:
            self._deferred.append(effect)
            self.tell_deferred()

    def tell_deferred(self) -> None:
        """Give the answers that may be given by now."""
        if not self._replica.may_reply:
            return
        told, self._deferred = self._deferred, []
        for effect in told:
            self._tell(effect)

    def _tell(self, effect: LockspaceReply) -> None:
        space = self._replica.table.spaces.get(effect.space)
        pending = self._pending.pop(effect.ticket, None)
        kind = None if pending is None else pending.kind
        if space is not None and kind is Kind.SPACE_RELEASE:
            space.leaving, space.shut = False, space.release is not None
        if pending is None:
            self._bound(effect.space, space)
        elif pending.session not in self._sessions:
            return
        elif effect.code == VOID:
            self._repeat(pending)
        elif effect.code in (KEPT, TICKETS) and _waits_for(effect.code, pending, self._replica.now):
            self.repeat_later(effect.code, partial(self._repeat, pending))
        elif effect.code:
            refuse(
                self._replica,
                pending.session,
                pending.rid,
                KEPT if effect.code == TICKETS else effect.code,
                effect.space,
            )
        elif space is None and kind is not Kind.SPACE_RELEASE:
            refuse(self._replica, pending.session, pending.rid, "no_space", effect.space)
        else:
            self._pending[effect.ticket] = pending
            row = {} if space is None or kind is Kind.SPACE_RELEASE else space.row()
            confirm = partial(self._confirm, effect.ticket, space, row)
            created = self._replica.table.facts.created.get(effect.space, 0) if kind is Kind.SPACE_CREATE else None
            self._replies.confirmations.reply_when_stored(pending.session, pending.rid, confirm, created)

    def _repeat(self, pending: Pending) -> None:
        if pending.kind is Kind.SPACE_RELEASE:
            self.release(pending.session, pending.rid, pending.name, *pending.body)
        else:
            (changes,) = pending.body
            self.set_options(pending.session, pending.rid, pending.name, changes, pending.until)

    def repeat_later(self, code: str, request: Callable[[], None]) -> None:
        """Repeat a request that the table has refused with this code. Tickets go sooner than kept locks."""
        pause = self._replica.host.config.timing.lease // (32 if code == TICKETS else 8)
        self.repeats.append((self._replica.now + pause, request))

    def _confirm(self, ticket: int, space: Space | None, row: dict[str, Any], is_stable: bool) -> None:
        """Report a success. ``row`` is the lockspace as all members have it, whatever has been applied since."""
        if not is_stable:
            return  # ``start_over`` refuses the request, or has it sent again
        pending = self._pending.pop(ticket)
        if pending.session not in self._sessions:
            return
        if pending.kind is Kind.SPACE_CREATE and space is not None:
            self._opened(pending.session, pending.rid, space, row)
        else:
            self._replica.host.reply(pending.session, pending.rid, row)

    def _opened(self, session: int, rid: int, space: Space, row: dict[str, Any]) -> None:
        owner = self._sessions[session]
        if not space.permits(owner.who.uid, owner.who.gid):
            refuse(self._replica, session, rid, "permission", space.name)
            return
        if self._replica.table.spaces.get(space.name) is space:  # else a release has followed, which closes it
            owner.spaces[space.name] = space
        self._replica.host.reply(session, rid, row)

    def _answer(self, asked: AskForLocks) -> Iterator[int]:
        """A job: tell all members whether this node has locks in a lockspace that is being released."""
        replica, prefix = self._replica, Space(asked.space).prefix
        membership = replica.outbox.ring
        yield from self._cached.of_lockspace(prefix)
        yield from self._operations.closings.finish(prefix)
        if replica.outbox.ring == membership:
            busy = self._has_handles(prefix, lambda handle: bool(replica.table.own_locks(handle.key)))
            replica.send(Kind.SPACE_ANSWER, bodies.SpaceAnswer(asked.space, asked.position, busy))

    def run(self, now: int) -> None:
        """Repeat the requests whose time has come."""
        while self.repeats and self.repeats[0][0] <= now:
            self.repeats.popleft()[1]()

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        return self.repeats[0][0] if self.repeats else None

    def _create_configured(self, name: str) -> None:
        """Create a lockspace that is missing, if the file names its owner."""
        made = creation(self._configured, name, self._replica.host.config.answer)
        if made is not None and self._replica.table.spaces.get(name) is None:
            self._replica.send(Kind.SPACE_CREATE, bodies.SpaceCreate(name, 0, 0, *made))

    # -- lives

    def entered(self, view: View) -> None:
        """The table is in this primary view."""
        self._view = view.id

    def frozen(self) -> None:
        """The primary view is gone. Refuse the openings that must not wait, although they may still take effect."""
        for pending in self._pending.values():
            if pending.fails:
                refuse(self._replica, pending.session, pending.rid, "no_quorum", pending.name)
                pending.rid = 0

    def start_over(self) -> None:
        """What is on its way will be asked again, but for what must not happen twice."""
        self._deferred.clear()
        for ticket, pending in list(self._pending.items()):
            if pending.sent and not pending.again:
                del self._pending[ticket]
                refuse(self._replica, pending.session, pending.rid, "lost", pending.name)
            pending.sent = False

    def ask_again(self) -> None:
        """The table is complete: find the open lockspaces in it. The owners in the file go first.

        A missing one was released while this node was away. But if the cluster may have forgotten it instead, it is
        brought back as it was.
        """
        replica = self._replica
        is_durable = replica.store.view is not None and not replica.store.diskless
        may_be_forgotten = not (is_durable and replica.host.config.quorum.excludes) or replica.table.facts.doubt
        for name in sorted(self._configured.owners):
            self._create_configured(name)
        opened = {name: space for session in self._sessions.values() for name, space in session.spaces.items()}
        for name, old in sorted(opened.items()):
            space = self._replica.table.spaces.get(name)
            if space is not None or not (may_be_forgotten or name in self._configured.owners):
                self._bound(name, space)
                continue
            old.shut = False
            if name not in self._configured.owners:
                made = (CREATE, old.uid, old.gid, old.permissions, old.value_limit, old.options)
                self._replica.send(Kind.SPACE_CREATE, bodies.SpaceCreate(name, 0, 0, *made))
        for ticket, pending in list(self._pending.items()):
            self._send(ticket, pending)

    def _bound(self, name: str, space: Space | None) -> None:
        """Who had it open has this one open now, if it may."""
        for _, session in sorted(self._sessions.items()):
            if name not in session.spaces:
                continue
            if space is not None and space.permits(session.who.uid, session.who.gid):
                session.spaces[name] = space
                continue
            del session.spaces[name]
            handles = session.handles.busy()  # a new membership has no handles at rest yet
            self._replica.backlog.start(
                self.revocation.drop_all(handles, "no_space" if space is None else "permission", name)
            )


def _waits_for(code: str, pending: Pending, now: int) -> bool:
    """True if a request is repeated until the kept locks, or the tickets, that are in its way have gone."""
    return pending.kind is Kind.SPACE_RELEASE or (code == TICKETS and now < pending.until)


# -- revocation ------------------------------------------------------------------------------------------------
# Takes locks from this node's clients when their lockspace is released, or they lose access to it.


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

    def review_access(self, name: str) -> None:
        """Close a lockspace for the sessions that may no longer open it, and break their locks there."""
        if (space := self._replica.table.spaces.get(name)) is None:
            return
        users = {number: each.who for number, each in self._sessions.items() if name in each.spaces}
        if strangers := {number for number, who in users.items() if not space.permits(who.uid, who.gid)}:
            for number in strangers:
                del self._sessions[number].spaces[name]
            self._replica.backlog.start(self._break_all(space.prefix, strangers, "permission"))

    def _break_all(self, prefix: bytes, sessions: set[int], cause: str = "released") -> Iterator[int]:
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
                    self._taken.begin(handle, cause)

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


# -- owners ----------------------------------------------------------------------------------------------------
# Lockspaces that have an owner in the configuration, so that they do not belong to whoever names them first.
#
# A node creates them with an ordinary ordered message whenever its table lacks one. The file decides only what the
# node sends, never what it does with a message. So all tables stay equal when files differ: the first message wins.


def creation(configured: Configured, name: str, answer: str) -> tuple[Any, ...] | None:
    """Return the end of the message that creates a lockspace as the file says; ``None`` if that names no owner."""
    owner = configured.owners.get(name)
    return None if owner is None else (CREATE, *owner, configured.options(name, answer))


def other_owners(configured: Configured, spaces: Spaces) -> Iterator[Problem]:
    """What this node's file says about owners, and is not in force."""
    for name, file in sorted(configured.owners.items()):
        space = spaces.get(name)
        if space and (force := Ownership(space.uid, space.gid, space.permissions, space.value_limit)) != file:
            yield Problem(
                "lockspace_owner_differs",
                f"lockspace {as_word(name)} has {force}, but this node's configuration says {file}",
                f"make all configuration files agree, then recreate it: dlm space release {shell_words(name)}",
            )


def without_room(configured: Configured, spaces: Spaces) -> Iterator[Problem]:
    """Name the first lockspace of this node's file that a limit keeps out of the table."""
    missing = {name: file.uid for name, file in configured.owners.items() if spaces.get(name) is None}
    owned = Counter(space.uid for space in spaces) if missing else Counter()
    for name, uid in sorted(missing.items()):
        if len(spaces.by_name) >= constants.MAX_SPACES:
            why = f"the cluster has {constants.MAX_SPACES}"
        elif uid and owned[uid] >= constants.MAX_PER_USER:
            why = f"user {uid} has {constants.MAX_PER_USER}"
        else:
            continue
        yield Problem(
            "lockspace_without_room",
            f"configured lockspace {as_word(name)} was not created because {why} lockspaces already",
            "correct the configuration files, or make room with dlm space release",
        )
        return
