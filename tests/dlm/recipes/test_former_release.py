"""The notifier under elections and barriers: what counts, what does not, and who leaves when."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any

import pytest

import dlm
from dlm.client.session.flows import Claims
from dlm.client.session.session import Session
from dlm.recipes.former_release import Notifier, _Groups
from dlm.types.recipe_names import group_of
from vsync.errors import RequestFailed
from vsync.flows.deadline import Deadline
from vsync.flows.flow import run
from vsync.ipc.channel import OnReply

InThread = Callable[[Callable[[], Any]], Any]
NOW = Deadline(0)
GROUP = group_of("default", "barrier", b"g")


class Groups:
    """A channel that knows groups only. ``answers`` are given to requests in turn; ``None``: when told."""

    local = remote = False
    shared = None

    def __init__(self) -> None:
        self.welcome: Mapping[str, Any] = {"session": 7, "node": {"id": 1}}
        self.sent: list[str] = []
        self.answers: list[Exception | None] = []
        self.pending: list[OnReply] = []
        self.arrived = threading.Condition()
        self._handlers: dict[str, Callable[[str, Any], None]] = {}
        self.end: Callable[[str], None] = lambda reason: None

    def request(self, service: str, verb: str, args: Mapping[str, Any], on_reply: OnReply) -> None:
        assert service == "group"
        answer = self.answers.pop(0) if self.answers else {}
        if answer is None:
            self.pending.append(on_reply)
        with self.arrived:
            self.sent.append(verb)
            self.arrived.notify_all()
        if answer is not None:
            on_reply({}, answer or None)

    def lease_deadline(self) -> tuple[int, int]:
        return 1, 1

    def wait_sent(self, *verbs: str) -> None:
        with self.arrived:
            assert self.arrived.wait_for(lambda: self.sent == list(verbs), 20), self.sent

    def on_push(self, service: str, handler: Callable[[str, Any], None]) -> None:
        self._handlers[service] = handler

    def on_close(self, handler: Callable[[str], None]) -> None:
        self.end = handler

    def push(self, kind: str, group: str = GROUP, **data: Any) -> None:
        self._handlers["group"](kind, {"group": group, **data})

    def view(self, joined: str = "", left: str = "", primary: bool = True) -> None:
        """A view with somebody who joined or left for that reason; we are member (1, 7)."""
        one = {"node": 2, "session": 9, "name": "x", "pid": 1}
        me = {"node": 1, "session": 7, "name": "me", "pid": 2}
        self.push(
            "view",
            view={"id": "1.1", "primary": primary},
            members=[me, one] if joined else [me],
            joined=[{**one, "reason": joined}] if joined else [],
            left=[{**one, "reason": left}] if left else [],
        )


@pytest.fixture
def groups() -> Groups:
    return Groups()


@pytest.fixture
def session(groups: Groups) -> Session:
    return dlm.Client._over(groups, clock_us=lambda: 0)._latest_session


def opened(session: Session) -> Notifier:
    return run(Notifier.open(Claims(), session, "barrier", b"g", Deadline(20)))


def test_what_counts_and_what_does_not(groups: Groups, session: Session) -> None:
    notifier = opened(session)
    for view in ({"joined": "join"}, {"left": "leave"}):
        groups.view(**view)
        assert not run(notifier.wait(0, NOW)), f"{view} is no news"
    news: list[dict[str, Any]] = [
        {"left": "procdown"},
        {"left": "nodedown"},
        {"joined": "nodeup"},
        {"primary": False},
    ]
    for count, view in enumerate(news):
        groups.view(**view)
        assert run(notifier.wait(count, NOW)), f"{view} is news"
    assert not notifier.heard.primary
    groups.push("message", data=b"")
    groups.push("message", group="another", data=b"")
    assert notifier.heard.notifications == 5
    groups.view(joined="join")
    assert notifier.heard.members == {(1, 7), (2, 9)}


def test_users_share_and_the_last_one_leaves(groups: Groups, session: Session) -> None:
    one, two = opened(session), opened(session)
    assert one.heard is two.heard
    two._abandon()
    one.notify()
    groups.wait_sent("join", "send")
    one._abandon()
    groups.wait_sent("join", "send", "leave")
    assert opened(session).heard is not one.heard


def test_a_join_waits_for_the_leave_before(groups: Groups, session: Session, in_thread: InThread) -> None:
    groups.answers = [{}, None]  # type: ignore[list-item]
    opened(session)._abandon()
    groups.wait_sent("join", "leave")
    again = in_thread(lambda: opened(session))
    assert groups.sent == ["join", "leave"]
    groups.pending.pop()({}, None)
    again.outcome()
    assert groups.sent == ["join", "leave", "join"]


@pytest.mark.usefixtures("impatient")
def test_a_leave_waits_for_a_join_that_was_given_up(groups: Groups, session: Session) -> None:
    groups.answers, claims = [None], Claims()
    with pytest.raises(dlm.LockTimeout, match="in time"):
        run(Notifier.open(claims, session, "barrier", b"g", Deadline(0.01)))
    groups.wait_sent("join")
    claims._abandon()
    groups.pending.pop()({}, None)
    groups.wait_sent("join", "leave")


def test_a_refused_join_is_told(groups: Groups, session: Session) -> None:
    groups.answers = [RequestFailed("too_many", "the processes of this node are in too many groups")]
    with pytest.raises(dlm.DLMError, match="too many groups"):
        opened(session)
    opened(session)._abandon()


def test_a_full_queue_is_waited_for(groups: Groups, session: Session) -> None:
    notifier = opened(session)
    groups.answers = [RequestFailed("backpressure", "full"), RequestFailed("backpressure", "full")]
    notifier.notify()
    notifier._abandon()
    groups.wait_sent("join", "send", "send", "send", "leave")


def test_the_end_of_the_session_ends_all_waits(groups: Groups, session: Session, in_thread: InThread) -> None:
    notifier = opened(session)
    waits = in_thread(lambda: run(notifier.wait(0, Deadline(None))))
    groups.end("gone")
    with pytest.raises(dlm.NotConnected):
        waits.outcome()
    with pytest.raises(dlm.NotConnected):
        opened(session)
    notifier._abandon()


def test_names_are_short_and_differ() -> None:
    keys = (b"x", b"\xff" * 64, b"\xfe" * 64)
    spaces, kinds = ("default", "x" * 64), ("barrier", "election")
    names = {group_of(space, kind, key) for space in spaces for kind in kinds for key in keys}
    assert len(names) == 12
    assert all(len(name.encode()) <= 128 for name in names)
    assert group_of("default", "barrier", b"x") == "dlm:default:barrier:x"


def test_a_join_is_repeated_when_the_node_has_no_room_for_it(groups: Groups, session: Session) -> None:
    groups.answers = [RequestFailed("backpressure", "full")]
    opened(session)
    assert groups.sent == ["join", "join"]


def test_a_leave_is_repeated_when_the_node_has_no_room_for_it(groups: Groups, session: Session) -> None:
    """Else the session stays a member, and the node refuses each later join."""
    notifier = opened(session)
    groups.answers = [RequestFailed("backpressure", "full")]
    notifier._abandon()
    groups.wait_sent("join", "leave", "leave")


def test_a_new_user_keeps_the_membership_whose_leave_was_refused(groups: Groups, session: Session) -> None:
    first = opened(session)
    groups.answers = [None]
    first._abandon()
    groups.wait_sent("join", "leave")
    second = Notifier(session, GROUP)
    second._groups.add(second)
    groups.pending.pop()(None, RequestFailed("backpressure", "full"))
    second.notify()
    groups.wait_sent("join", "leave", "send")
    assert second.heard is first.heard


def test_an_event_of_one_group_visits_no_other(groups: Groups, session: Session, monkeypatch: Any) -> None:
    visits, step, count = [], _Groups._step, 100
    monkeypatch.setattr(_Groups, "_step", lambda *args: visits.append(None) or step(*args))
    for number in range(count):
        run(Notifier.open(Claims(), session, "election", b"%d" % number, Deadline(60)))
    assert len(visits) <= 3 * count
