"""A lock with only a ticket can be resumed, and is otherwise an ordinary lock (M26)."""

from __future__ import annotations

import pytest

from dlm.modes import PR
from dlm.node.locks import kept_locks
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.dlm.raw_sessions import Raw, secret, stable_stage

KEEP_US = round(KEEP_S * 1e6)


def keep_times(stage, node=3):
    return [lock.kept.keep_ms for lock in stage.kept(node)]


def gives_tickets(client):
    client.call("watch_keeping")
    return any(news.get("tickets") for news in client.pushes("keeping")[-1:])


# -- getting a ticket


def test_a_lock_with_only_a_ticket_is_resumed_with_its_token_and_still_has_no_keep_time():
    stage = stable_stage()
    first = Raw(stage, 1)
    assert gives_tickets(first)
    fence = first.hold()
    assert keep_times(stage) == [0], "released libraries send 1 ms for keep=0.001, and rely on that time"
    second = Raw(stage, 2)
    reply = second.resume()
    assert (reply["fence"], reply["ticket_only"]) == (fence, True)
    report = second.call("drain", on=True)
    assert ([row["name"] for row in report["held"]], report["kept"], report["keep_us"]) == (["r"], 0, KEEP_US)


def test_a_keep_time_can_be_added_and_given_up_again_without_losing_the_ticket():
    stage = stable_stage()
    client = Raw(stage, 1)
    fence = client.hold()
    assert client.call("keep", h=1, secret=secret(2))["keep_us"] == KEEP_US
    assert keep_times(stage) == [KEEP_US // 1000]
    client = Raw(stage, 2)
    assert "ticket_only" not in client.resume(2)
    assert client.ticket(number=3)["keep_us"] == 0
    assert keep_times(stage) == [0]
    assert Raw(stage, 1).resume(3)["fence"] == fence


def test_unkeep_removes_the_ticket():
    stage = stable_stage()
    client = Raw(stage, 1)
    client.hold()
    client.call("unkeep", h=1)
    stage.until(lambda: not stage.kept())
    assert Raw(stage, 2).resume() == "unknown"
    assert not client.pushes("unkept")


@pytest.mark.parametrize("options", [{"answer": "delivery"}, {"recovery": True}, {"fencing": True}])
def test_a_lockspace_that_does_not_settle_or_does_not_keep_gives_no_ticket(options):
    client = Raw(stable_stage(), 1)
    client.call("space_create", space="s", **options)
    assert client.lock(space="s")["fence"]
    assert client.ticket() == "not_supported"


def test_a_refused_ticket_still_ends_the_keep_time():
    """The handle has given it up, so a drain must not take the lock for safe."""
    stage = KeepStage()
    client = Raw(stage, 1)
    client.lock()
    client.call("keep", h=1, secret=secret(2))
    assert client.ticket() == "not_supported"
    stage.until(lambda: not stage.kept())


def test_a_cluster_without_a_keep_time_gives_no_ticket():
    client = Raw(stable_stage(keep_s=0), 1)
    client.lock()
    assert not gives_tickets(client)
    assert client.ticket() == "not_supported"


def test_tickets_are_withdrawn_while_a_node_of_the_previous_release_is_a_member():
    stage = stable_stage()
    client = Raw(stage, 1)
    assert gives_tickets(client)
    client.hold()
    for is_former in (True, False):
        stage.stop(2)
        stage.cluster[2].former = is_former
        stage.start(2)
        stage.until(lambda: not stage.kept() and client.pushes("unkept") == [{"h": 1}])
        assert gives_tickets(client) == (not is_former)
        assert (client.ticket(number=2) == "not_supported") == is_former


def test_tickets_have_their_own_limits_and_leave_all_room_for_kept_locks(monkeypatch):
    for limit, value in {
        "MAX_TICKETS_PER_SESSION": 2,
        "MAX_TICKETS_PER_NODE": 3,
        "MAX_KEPT_PER_SESSION": 3,
    }.items():
        monkeypatch.setattr(kept_locks, limit, value)
    stage = stable_stage()
    first, second = Raw(stage, 1), Raw(stage, 1)
    for h in (1, 2, 3):
        first.lock(h, b"a%d" % h)
        second.lock(h, b"b%d" % h)
    assert [first.ticket(h) == "too_many" for h in (1, 2, 3)] == [False, False, True]
    assert [second.ticket(h) == "too_many" for h in (1, 2)] == [False, True]
    assert first.ticket(1, number=2)["keep_us"] == 0
    assert all(first.call("keep", h=h, secret=secret(3))["keep_us"] == KEEP_US for h in (3, 2, 1))
    assert second.ticket(2)["keep_us"] == 0
    second.hang_up()
    assert [first.ticket(h, number=4)["keep_us"] for h in (1, 2)] == [0, 0]


# -- it behaves like an ordinary lock


def test_it_can_become_persistent():
    stage = stable_stage()
    client = Raw(stage, 1)
    client.hold()
    assert client.call("convert", h=1, mode=PR, persistent=True)["mode"] == PR
    assert client.pushes("unkept") == [{"h": 1}]
    client.hang_up()
    stage.cluster.advance(LEASE_S)
    assert [row["orphan"] for row in Raw(stage, 2).call("show_fresh", name=b"r")["holders"]] == [True]
