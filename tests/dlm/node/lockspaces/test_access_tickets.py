"""Locks with only a ticket hinder a change of their lockspace as little as ordinary locks do (M26)."""

from __future__ import annotations

import pytest

from dlm.node.locks.handles import HandleCounts
from dlm.node.lockspaces import access
from dlm.node.lockspaces.default_answer import DefaultAnswer
from tests.dlm.keeping import LEASE_S
from tests.dlm.raw_sessions import Raw, secret, stable_stage
from tests.mutation import fails_with, reverted


def holders(stage):
    """Return a client at each node. Each holds one name of lockspace ``s``, and one of ``default``."""
    clients = [Raw(stage, node) for node in (1, 2, 3)]
    for index, client in enumerate(clients):
        client.call("space_create", space="s", answer="stable")
        client.hold(1, b"r%d" % index, space="s")
        client.hold(2, b"r%d" % index)
    return clients


@pytest.mark.parametrize("option", ["fencing", "recovery"])
def test_fencing_and_recovery_can_be_enabled_and_the_locks_stay(option):
    stage = stable_stage()
    clients, began = holders(stage), stage.cluster.now
    reply = clients[0].call("space_set", space="s", **{option: True})
    assert reply != "space_busy"
    assert reply[option]
    assert stage.cluster.now - began < LEASE_S / 4
    assert len(stage.kept()) == 3, "those of the other lockspace"
    for client in clients:
        assert (client.pushes("unkept"), client.pushes("lost")) == ([{"h": 1}], [])
        assert client.call("unlock", h=1) == {}


def test_a_client_that_asks_for_its_ticket_again_does_not_delay_the_change():
    stage = stable_stage()
    first, second, _ = holders(stage)
    asked = first.send("space_set", space="s", recovery=True)
    stage.until(lambda: second.pushes("unkept"))
    assert second.ticket(number=2) == "not_supported"
    assert first.result(asked)["recovery"]


def test_a_ticket_that_is_withdrawn_during_its_request_is_not_reported_as_given():
    stage = stable_stage()
    first, second, _ = holders(stage)
    second.lock(3, b"late", space="s")
    let_go = stage.delay_messages(2)
    ticket = second.send("keep", h=3, secret=secret(), ticket_only=True)
    asked = first.send("space_set", space="s", recovery=True)
    stage.until(lambda: second.pushes("unkept"))
    let_go()
    assert second.result(ticket) == "not_supported"
    assert first.result(asked)["recovery"]


def test_a_kept_lock_still_prevents_the_change_and_no_ticket_is_withdrawn_in_vain():
    stage = stable_stage()
    first, second, _ = holders(stage)
    second.call("keep", h=1, secret=secret(2))
    assert first.call("space_set", space="s", recovery=True) == "space_busy"
    stage.cluster.advance(LEASE_S / 4)
    assert len(stage.kept()) == 6


def test_the_tickets_of_a_dead_host_do_not_prevent_the_change():
    stage = stable_stage()
    first, _, _ = holders(stage)
    stage.crash(3)
    assert first.call("space_set", space="s", recovery=True)["recovery"]


def test_a_forced_release_breaks_nothing_first_and_waits_for_no_keep_time():
    stage = stable_stage()
    clients, began = holders(stage), stage.cluster.now
    assert clients[0].call("space_release", space="s", force=2) == {}
    assert stage.cluster.now - began < LEASE_S / 4
    for client in clients:
        stage.until(lambda client=client: client.pushes("space_lost"))
        assert [push for push in client.pushes("lost") if push["h"] > 0] == [{"h": 1, "reason": "released"}]
    assert [stage.locks.lockers[node].status()["broken"] for node in (1, 2, 3)] == [0, 0, 0]


def test_a_ticket_that_cannot_be_withdrawn_fails_a_change_but_not_a_forced_release(monkeypatch):
    stage = stable_stage()
    first, _, _ = holders(stage)
    monkeypatch.setattr(HandleCounts, "may_exceed_limit", lambda self, key: True)
    monkeypatch.setattr(access, "TICKETS_PATIENCE_US", round(LEASE_S * 1e6))
    assert first.call("space_set", space="s", recovery=True) == "space_busy"
    assert first.call("space_release", space="s", force=2) == {}


@fails_with(reverted(DefaultAnswer.outcome, "if is_delayed and", "if False and"))
def test_default_gets_the_options_of_the_file_before_the_first_grant_although_a_lock_is_resumed():
    stage = stable_stage()
    fence = Raw(stage, 2).hold()
    stage.stop_together(1, 2, 3)
    stage.configure_default(recovery=True)
    for node in (1, 2, 3):
        stage.cluster.restart(node)
    let_go, client = stage.delay_messages(1), Raw(stage, 2)
    asked = client.send("resume", h=1, name=b"r", secret=secret(), move=1)
    stage.until(lambda: [lock.key[0] for lock in stage.kept(2)] == [2])
    let_go()
    stage.until(lambda: stage.locks.lockers[3].table.spaces.by_name["default"].options.recovery, LEASE_S)
    assert not stage.grants()
    assert client.result(asked)["fence"] == fence
    stage.until(lambda: client.pushes("unkept") == [{"h": 1}])
