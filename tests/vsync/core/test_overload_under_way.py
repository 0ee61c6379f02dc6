"""Each user has a share of the send queue."""

from __future__ import annotations

import pytest

from tests.live.cores import Cores
from vsync.core.overload import UnderWay
from vsync.service import Credentials
from vsync.types import limits


@pytest.mark.parametrize(("size", "most"), [(1, limits.MESSAGES), (limits.MESSAGE_BYTES // 8, 8)])
def test_a_session_beyond_its_users_share_is_held_until_the_messages_have_left(size, most):
    cores = Cores(2)
    one = cores[1]
    for session in (7, 8):
        one.open_session(session, Credentials(1, 1000 + session, 1), cores.now)
        assert cores.call(1, "group", "join", session, group="g") == {}

    def send(session):
        one.request(session, 0, "group", "send", {"group": "g", "data": bytes(size)}, cores.now)

    for _ in range(2):  # the second time the share is whole again
        one.admission.left = 2 * limits.MESSAGES  # as on a busy ring of fast nodes
        while len(one.engine.queue) <= most:  # nothing is carried out meanwhile
            assert not one.under_way.held
            send(7)
        send(8)
        assert list(one.under_way.held) == [7]
        assert one.release_sessions() == []
        cores.run(1_000_000)
        assert one.release_sessions() == [7]


@pytest.mark.parametrize(("rid", "verb"), [(0, "lock"), (0, "unlock"), (9, "unlock"), (9, "space_close")])
@pytest.mark.parametrize("uid", [0, 1000])
def test_requests_behind_a_long_event_have_a_share(uid, rid, verb):
    cores = Cores(2)
    one = cores[1]
    backlog = one.by_name["dlm"].replica.backlog
    one.open_session(7, Credentials(1, uid, 1), cores.now)
    one.open_session(8, Credentials(1, 2000, 1), cores.now)

    def ask(session):
        one.request(session, rid, "dlm", verb, {"h": 1, "name": b"R", "mode": 0}, cores.now)

    for count in (limits.POSTPONED - 1, limits.POSTPONED, limits.POSTPONED):  # each time the share is whole again
        backlog.start(iter([backlog.portion] * 5))
        for _ in range(count):
            assert not one.under_way.held
            ask(7)
        ask(8)
        held = [7] if count == limits.POSTPONED else []
        one.fire(cores.now)
        assert (one.release_sessions(), list(one.under_way.held)) == ([], held)
        cores.run(100_000)
        assert one.release_sessions() == held


def test_a_message_that_combines_several_counts_for_all_of_them():
    under_way, half = UnderWay(), limits.MESSAGES // 2
    under_way.add(7, 1000, size=1, place=1, sent=0, weight=half)
    under_way.add(7, 1000, size=1, place=2, sent=1, weight=half)
    assert not under_way.held, "the first has left"
    under_way.add(7, 1000, size=1, place=3, sent=1, weight=half)
    assert list(under_way.held) == [7]


def test_a_held_session_goes_on_as_soon_as_the_other_sessions_of_its_user_may():
    """They could otherwise keep the share almost full for ever, and its release would never be read."""
    under_way = UnderWay()
    for _ in range(limits.POSTPONED):
        under_way.await_admission(7, 1000, 0)
    assert under_way.release(0) == []
    under_way.admitted(1000)
    assert under_way.release(0) == [7]
