"""How elections and reads work beside a node of release 0.7.0. The next release deletes this file.

Such a node can neither publish an identity with a grant, nor read or watch a name. So a leader writes its identity
with a conversion, and an observer reads the value block with an NL lock. A *notifier* tells the observers when to
read again. It is a process group, whose view also reports a leader that dies before it can notify.

No notification comes when the lock is broken, or expires. So observers also look at their own node's table from
time to time, one for each session.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import ref

from dlm.client.session.core.lock_record import Unlock
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.inspection import summary_of
from dlm.client.session.requests import LockRequest
from dlm.client.session.session import Session
from dlm.errors import DLMError, LockBusy, LockLost, LockTimeout, NotHeld
from dlm.protocol.labels import LEADER_HEAD
from dlm.recipes import pins
from dlm.types.locks import Flag, Holder, Mode
from dlm.types.recipe_names import ELECTION, group_of
from dlm.types.status import HolderRow
from vsync.flows.deadline import FOREVER, GRACE_S, Deadline
from vsync.ipc.reply import Reply, Signal

SERVICE = "group"
LOOKS_PER_LEASE = 2  #: of an observer at its node's table
LOOK_AGAIN_S = 0.01  #: for the lock of a leader that has left the group
FULL_POLL_S = 0.01  #: between attempts while the node's send queue is full; no event says when it has room


# -- notifiers


class Membership:
    """What has come in one process group. A session can join it only once, so its notifiers share this."""

    def __init__(self) -> None:
        self.notifications = 0  #: counts everything that may mean a change
        self.changed = Signal()  #: of this group alone
        self.primary = True  #: false in a minority
        self.members: frozenset[tuple[int, int]] = frozenset()  #: node and session
        self.verb = "join"  #: of the last request
        self.reply = Reply()
        self.next_poll = Deadline(0)  #: for users that also poll; one of them does it for the whole session

    def on_push(self, kind: str, data: Mapping[str, Any]) -> None:
        """Take in an event of the group. It is counted last, when all that it says can be read."""
        reasons = set()
        if kind == "view":
            changed = (*data["joined"], *data["left"])
            reasons = {process["reason"] for process in changed}
            self.primary = bool((data.get("view") or {}).get("primary"))
            self.members = _keys(data["members"]) if "members" in data else self.members ^ _keys(changed)
        # Somebody who joins or leaves alive notifies the others if that changes the recipe's state.
        self.notifications += not reasons or not reasons <= {"join", "leave"}


def _keys(processes: Iterable[Mapping[str, Any]]) -> frozenset[tuple[int, int]]:
    return frozenset((process["node"], process["session"]) for process in processes)


class Notifier:
    """One use of a recipe's process group. It only notes what it wants; ``_Groups`` sends the requests."""

    def __init__(self, session: Session, group: str) -> None:
        self.session = session
        self.group = group
        self.joined = Reply()  #: with the ``Membership``
        self.due = False  #: the others are to be woken
        self.farewell = False  #: they are to be woken when this use ends
        self.over = False
        self._groups: _Groups = session.shared.get(SERVICE) or session.shared.setdefault(SERVICE, _Groups(session))

    @classmethod
    async def open(cls, claims: Claims, session: Session, kind: str, key: bytes, deadline: Deadline) -> Notifier:
        """Join the group of the recipe ``kind`` with the name ``key``. Raises ``NotConnected``, ``LockTimeout``."""
        self = cls(session, group_of(session.space, kind, key))
        claims.append(self)
        self._groups.add(self)
        if not await self._until(self.joined.done, deadline.patient(), self.joined):
            raise LockTimeout("could not join the process group in time", name=key, timeout=deadline.timeout)
        if self.joined.error is not None:
            raise DLMError(f"cannot join the group {self.group!r}: {self.joined.error}")
        return self

    @property
    def heard(self) -> Membership:
        """What has come in the group."""
        membership: Membership = self.joined.result
        return membership

    def notify(self) -> None:
        """Wake all who wait. If the session ends first, the group's view wakes them."""
        self.due = True
        self._groups.attend(self.group)

    def notify_session(self) -> None:
        """Wake only those who wait in this session."""
        self.heard.notifications += 1
        self.session.changed.notify_only(self.heard.changed)

    async def wait(self, seen: int, deadline: Deadline, stop: Callable[[], bool] = bool) -> bool:
        """Wait for more than ``seen`` notifications. Return ``False`` after ``stop()`` or at the deadline."""
        signal = self.heard.changed if stop is bool else self.session.changed  # ``stop`` may depend on a lock
        await self._until(lambda: self.heard.notifications != seen or stop(), deadline, signal)
        return self.heard.notifications != seen

    def _abandon(self) -> None:
        """Leave the group, if nobody else in this session uses it."""
        self.due, self.over = self.due or self.farewell, True
        if not self.session.closed:
            self._groups.attend(self.group)

    async def _until(self, ready: Callable[[], bool], deadline: Deadline, signal: Signal) -> bool:
        session = self.session
        await session.driver.wait(
            lambda: ready() or session.closed, deadline.rest(), signal, session.changed.of_all
        )
        session.check_open()
        return ready()


class _Groups:
    """The worker that joins, notifies and leaves for all notifiers of a session, one request at a time for each
    group.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._new: deque[Notifier] = deque()
        self._users: dict[str, list[Notifier]] = {}  #: by group. Only the worker uses it
        self._due: dict[str, None] = {}  #: the groups that it visits next
        self.memberships: dict[str, Membership] = {}
        self._wake = session.driver.worker("dlm-notifier", self._work)

    def add(self, notifier: Notifier) -> None:
        self._session.channel.on_push(SERVICE, self._on_push)
        self._new.append(notifier)
        self._wake()

    def attend(self, group: str) -> None:
        self._due[group] = None
        self._wake()

    def _on_push(self, kind: str, data: Any) -> None:
        if (membership := self.memberships.get(data.get("group", ""))) is not None:
            membership.on_push(kind, data)
            self._session.changed.notify_only(membership.changed)

    def _work(self) -> float | None:
        while self._new:
            self._users.setdefault(self._new[0].group, []).append(self._new[0])
            self._due[self._new[0].group] = None
            self._new.popleft()
        for group in self._due.copy():
            stays_due = True  # also if a signal handler raises in the event loop
            try:
                del self._due[group]
                stays_due = self._visit(group)
            finally:
                if stays_due:
                    self._due[group] = None
        return FULL_POLL_S if self._due else None

    def _visit(self, group: str) -> bool:
        users = self._users[group] = [user for user in self._users.get(group, ()) if not user.over or user.due]
        if not users:
            del self._users[group]
        return bool(users or group in self.memberships) and not self._session.closed and self._step(group, users)

    def _step(self, group: str, users: list[Notifier]) -> bool:
        """Send the next request about a group. Return whether the node had no room for the last one."""
        membership = self.memberships.get(group)
        if membership is None:
            self._send(self.memberships.setdefault(group, Membership()), "join", group, changes=True)
        elif not membership.reply.settled or isinstance(error := membership.reply.error, ConnectionError):
            pass
        elif getattr(error, "code", "") == "backpressure":  # the request has changed nothing
            if membership.verb == "join":
                del self.memberships[group]
            membership.verb, membership.reply.error = "full" if membership.verb == "send" else "stays", None
            return True
        elif membership.verb == "leave" or (membership.verb == "join" and error is not None):
            del self.memberships[group]
            if membership.verb == "join":
                for user in users:
                    user.joined.settle(None, error)
                users.clear()
            self.attend(group)
        else:
            self._serve(membership, group, users)
        return False

    def _serve(self, membership: Membership, group: str, users: list[Notifier]) -> None:
        due = [user for user in users if user.due]
        for user in users:
            user.joined.settle(membership, None)
        for user in due:
            user.due = False
        if due or membership.verb == "full":
            self._send(membership, "send", group, data=b"")
        elif not users:
            self._send(membership, "leave", group)

    def _send(self, membership: Membership, verb: str, group: str, **more: Any) -> None:
        membership.verb, membership.reply = verb, Reply()
        membership.reply.then(partial(self.attend, group))
        self._session.channel.request(SERVICE, verb, {"group": group, **more}, membership.reply.settle)


# -- reading


async def look(claims: Claims, session: Session, key: bytes, for_disks: Deadline | None = None) -> LockHandle:
    """Return a released NL lock that has read the value block, for a query. A pinned name needs ``for_disks``."""
    while True:
        claims._abandon()
        asked = LockRequest(
            claims, LockHandle(session, key, Mode.NL), FOREVER, Flag.EXPEDITE, no_quorum="fail", xid=0
        )
        with suppress(LockLost):  # then read again
            held = await asked.granted_to_query(for_disks)
            if for_disks is not None:
                await pins.confirm(session, for_disks)
            claims._abandon()
            return held


def leader_in(held: LockHandle | None) -> HolderRow | None:
    """Return the leader in the value block that a lock has read."""
    if held is None or not held.value_valid or len(held.value) < LEADER_HEAD.size:
        return None
    term, node, session = LEADER_HEAD.unpack_from(held.value)
    identity = held.value[LEADER_HEAD.size :].decode(errors="replace")
    return {"fence": term, "label": identity, "node": node, "session": session}


# -- leading


class Announcer:
    """Tells the observers about one term. A kept term goes on in another session, where this is done again."""

    def __init__(self, held: LockHandle, name: bytes, identity: str) -> None:
        self._held, self._name, self._identity = held, name, identity
        self._notifiers = Claims()  # of the current session

    async def begin(self, deadline: Deadline) -> None:
        """Only the winner joins the group. Otherwise every candidate would hear of every term and every rival."""
        record, announcer = self._held._record, ref(self)  # a term that the program drops must end

        def moved() -> None:
            if (found := announcer()) is not None:
                found._held._session.driver.spawn(found._announce_again)

        # Until the call returns, the term is no concern of other tasks, nor of the end of a ``with client`` block.
        holder = record.holder
        record.pass_to(record.session.identity(None))
        record.on_moved, record.end_dropped_whole = moved, partial(_say_farewell, self._notifiers)
        notifier = await self._join(deadline)
        with suppress(NotHeld, LockBusy):  # resigned meanwhile, or moved and announced there
            await self._announce(notifier, deadline.patient().rest())
        record.pass_to(holder)

    async def _join(self, deadline: Deadline) -> Notifier:
        self._notifiers._abandon()
        try:
            return await Notifier.open(self._notifiers, self._held._session, ELECTION, self._name, deadline)
        finally:
            if self._held.released:
                self._notifiers._abandon()

    async def _announce(self, notifier: Notifier, timeout: float | None) -> None:
        """Write who leads into the value block, and wake the observers."""
        me = notifier.session.channel.welcome
        said = LEADER_HEAD.pack(self._held.fence, int(me["node"]["id"]), int(me["session"]))
        await self._held._convert(Mode.EX, timeout, value=said + self._identity.encode())
        notifier.notify()

    async def _announce_again(self) -> None:
        """The lock has moved. Until this is done, or if it fails, observers find the leader in the table."""
        held, session = self._held, self._held._session
        with suppress(DLMError):
            notifier = await self._join(FOREVER)
            await session.driver.wait(lambda: not held.converting, GRACE_S, session.changed)
            await self._announce(notifier, None)

    def end(self, unlocks: Sequence[Unlock]) -> None:
        """Wake the observers when they can read that the term is over."""
        if unlocks:
            unlocks[0][0].then(partial(_say_farewell, self._notifiers))
        else:
            _say_farewell(self._notifiers)


def _say_farewell(notifiers: Claims) -> None:
    for each in notifiers[:]:
        if isinstance(each, Notifier):
            each.farewell = True
    notifiers._abandon()


# -- observing


class FormerObserver:
    """Follows who leads an election, until its ``claims`` are abandoned."""

    def __init__(self, name: bytes, key: bytes) -> None:
        self._name, self._key = name, key
        self._looks = Claims()
        self.claims = Claims([self._looks])
        self._notifier: Notifier | None = None
        self._seen = -1  #: the number of notifications before the last look

    async def observe(self, session: Session, known: HolderRow | None) -> HolderRow | None:
        """Return the leader: at once in a new session, and otherwise when it may differ from the ``known`` one."""
        if self._notifier is None or self._notifier.session.closed:
            self._notifier = await Notifier.open(self.claims, session, ELECTION, self._name, FOREVER)
        else:
            await self._until_news(session, self._notifier, known)
        heard = self._notifier.heard
        while not heard.primary and session.connection.expects_daemon():  # a restart is no gap
            await self._notifier.wait(heard.notifications, _pause(session), lambda: heard.primary)
        self._seen = heard.notifications
        held = await self._look(session, lambda: not heard.primary)
        leader = leader_in(held)
        if leader is not None and not await self._lives(leader, session, self._notifier):
            leader = None
        self._looks._abandon()
        if (held is None or not heard.primary) and session.connection.expects_daemon():
            self._seen = -1
            return known
        return leader

    async def _look(self, session: Session, stop: Callable[[], bool]) -> LockHandle | None:
        """Return an NL lock that has read the value block; ``None`` as soon as ``stop()``."""
        while not stop():
            asked = LockRequest(self._looks, LockHandle(session, self._key, Mode.NL), FOREVER, Flag.EXPEDITE)
            reply = asked.reply
            await session.driver.wait(lambda: reply.settled or stop(), None, reply, session.changed)  # noqa: B023
            with suppress(LockLost):  # then read again
                if reply.settled:
                    return await asked.granted()
        return None

    async def _lives(self, leader: HolderRow, session: Session, notifier: Notifier) -> bool:
        """A dead process leaves the group and loses its locks by two messages, so wait a moment for the second.

        A leader that has moved is not in the group yet either, and its new session may have the former number.
        """
        who, patience = (leader["node"], leader["session"]), _pause(session)
        while who not in notifier.heard.members:
            holder = await self._holder_of(leader["fence"], session)
            if holder is None:
                return False
            if holder.kept or (holder.node, holder.session) != who or patience.over:
                break
            await notifier.wait(notifier.heard.notifications, Deadline(LOOK_AGAIN_S))
        return True

    async def _until_news(self, session: Session, notifier: Notifier, known: HolderRow | None) -> None:
        """Wait for a notification, or until this node's table does not show the known leader."""
        heard = notifier.heard
        while not await notifier.wait(self._seen, FOREVER if known is None else heard.next_poll):
            if known is not None and heard.next_poll.over:  # else another observer of this session has just polled
                heard.next_poll = _pause(session)
                if await self._holder_of(known["fence"], session) is None:
                    notifier.notify_session()

    async def _holder_of(self, term: int, session: Session) -> Holder | None:
        """Return who holds this term, as this node knows it. It waits for a stalled daemon, as a look does."""
        summary = await summary_of(session, self._key, FOREVER)
        session.check_open()
        return next((one for one in summary.holders if one.fence == term), None)


def _pause(session: Session) -> Deadline:
    return Deadline(session.channel.welcome.get("lease_us", 2_000_000) / 1e6 / LOOKS_PER_LEASE)
