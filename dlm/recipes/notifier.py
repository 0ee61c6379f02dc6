"""Notifiers: wake programs that wait for a change that no lock can make them wait for.

The state of a recipe, such as who leads or which generation a barrier is in, is in locks and their value blocks.
There the dead leave nothing behind, and a minority cannot write. A notification only says that the state may have
changed. It is a message in a process group on the same session. If a program dies before it can notify, the group's
view reports its death, in the same order as the messages. So no change is missed, and nobody has to poll.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from dlm.client.session.flows import Claims
from dlm.client.session.session import Session
from dlm.errors import DLMError, LockTimeout
from dlm.types.names import name_text
from vsync.flows.deadline import Deadline
from vsync.helpers.cpython import sha256
from vsync.ipc.reply import Reply, Signal

SERVICE = "group"
MAX_GROUP = 128  #: bytes
FULL_POLL_S = 0.01  #: between attempts while the node's send queue is full; no event says when it has room


class Membership:
    """What has come in one process group. A session can join it only once, so its notifiers share this."""

    def __init__(self) -> None:
        self.notifications = 0  #: counts everything that may mean a change
        self.changed = Signal()  #: of this group alone
        self.deaths = 0  #: counts the views that report one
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
            self.deaths += bool(reasons & {"procdown", "nodedown"})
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


def group_of(space: str, kind: str, key: bytes) -> str:
    """Return the group of the recipe ``kind`` with the name ``key``. A long name is replaced by its digest."""
    text = f"dlm:{space}:{kind}:{name_text(key)}"
    return text if len(text.encode()) <= MAX_GROUP else f"dlm:{sha256(text.encode()).hexdigest()}"
