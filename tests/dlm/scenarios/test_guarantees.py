"""Statements of docs/guarantees.md that no other test checks, and the cases that it warns of. Virtual time."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from dlm.modes import EX
from tests.dlm.scenarios.test_lease_changes import LONG, Operated
from tests.dlm.test_sim import Stage
from tests.manual.test_words import Desk
from vsync.testing.frame_faults import TYPE_AT
from vsync.testing.simulator.cluster import SimCluster
from vsync.testing.simulator.host import SESSION
from vsync.testing.violation import Violation
from vsync.types import QuorumConfig, Timing
from vsync.wire.frames import FrameType


@pytest.fixture
def unchecked(monkeypatch: pytest.MonkeyPatch) -> None:
    """The operator breaks a rule, so the simulator must not stop at the first sign of two clusters."""
    monkeypatch.setattr("vsync.testing.quorum_rules.QuorumRules._check", lambda self, view: None)


@pytest.mark.parametrize("fault", ["killed", "hangs", "cut off"])
def test_others_get_the_locks_of_a_failed_node_after_its_lease_of_two_seconds(fault: str) -> None:
    stage = Stage(timing=Timing())
    cluster = stage.cluster
    _, held = stage.holding(3)
    waiting = stage.locks.lock(stage.client(1), b"r")
    cluster.advance(0.5)
    failed_at = cluster.now
    {"killed": cluster[3].crash, "hangs": cluster[3].pause, "cut off": lambda: cluster.partition({1, 2}, {3})}[
        fault
    ]()
    assert stage.granted(waiting).fence > held.fence
    assert not held.valid()
    assert cluster.now - failed_at == pytest.approx(2, abs=0.3)


def test_a_part_without_quorum_grants_nothing_until_it_is_connected_again() -> None:
    stage = Stage(nodes=5)
    _, held = stage.holding(5)
    stage.cluster.partition({1, 2, 3}, {4, 5})
    waiting = stage.locks.lock(stage.client(4), b"free")
    assert stage.holding(1)[1].fence > held.fence
    stage.cluster.advance(3)
    assert not waiting.ok
    stage.cluster.heal()
    stage.cluster.advance(1)
    assert stage.holding(4, b"other")[1].valid()


def test_a_restart_of_all_nodes_ends_all_locks_and_fences_rise() -> None:
    stage = Stage()
    _, held = stage.holding(1)
    for step in (stage.cluster.crash, stage.cluster.restart):
        for node in (1, 2, 3):
            step(node)
    assert stage.holding(2)[1].fence > held.fence
    assert not held.valid()


def test_each_request_has_one_result_and_the_survivors_agree_on_it() -> None:
    answers: Counter[int] = Counter()

    class Counting(Desk):
        def reply(self, node, session, rid, ok, data):
            answers[rid] += 1
            super().reply(node, session, rid, ok, data)

    desk = Counting(policy="majority")
    asked = [desk.post(at, "dlm", "lock", h=1, name=b"x", mode=EX, noqueue=True) for at in (1, 2)]
    desk.crash(3)
    desk.start(3)
    assert [answers[rid] for rid in asked] == [1, 1]
    assert sorted(desk.replies[rid].get("code", "granted") for rid in asked) == ["again", "granted"]
    assert [desk.lock(at, h=2)["code"] for at in (1, 2, 3)] == ["again"] * 3


def test_nodes_that_stay_together_have_the_same_messages_of_one_that_died() -> None:
    with SimCluster(3) as cluster:
        cluster.settle()
        cluster.network.drop = lambda src, dst, frame: dst == 2 and frame[TYPE_AT] == FrameType.DATA
        cluster[3].send(b"last words")
        cluster.run_until(lambda: cluster[1].delivered, 2)
        cluster.crash(3)
        assert not cluster[2].delivered
        cluster.network.drop = lambda src, dst, frame: False
        cluster.run_until(lambda: cluster[2].view.nodes == (1, 2), 5)
        assert cluster[1].delivered == cluster[2].delivered == [(3, b"last words")]


def test_a_safe_message_of_a_view_that_breaks_reaches_only_the_nodes_that_go_on_together() -> None:
    with SimCluster(3) as cluster:
        cluster.settle()
        cluster.network.drop = lambda src, dst, frame: dst == 3 and frame[TYPE_AT] == FrameType.DATA
        cluster[1].send(b"safe", safe=True)
        cluster.advance(0.2)
        assert not cluster[1].delivered
        cluster.partition({1, 2}, {3})
        cluster.advance(4)
        assert [cluster[node].delivered for node in (1, 2, 3)] == [[(1, b"safe")], [(1, b"safe")], []]


def test_two_holders_if_nodes_start_at_once_after_the_last_disk_with_a_longer_lease_is_lost() -> None:
    stage = Operated()
    stage.change_lease(LONG)
    _, held = stage.holding(3)
    for node in stage.cluster.nodes.values():
        node.crash()
        node.lose_disk()
        node.leases = []
    for node in stage.cluster.nodes.values():
        node.start()
    with pytest.raises(Violation, match="GRANT-Q2"):
        stage.takes_over(1, held)


@pytest.mark.usefixtures("unchecked")
def test_the_one_node_of_an_old_file_begins_a_second_cluster_with_an_empty_disk() -> None:
    desk = Desk(policy="majority")
    first = desk.sim[1]
    desk.crash(1)
    first.disk, first.config = None, replace(first.config, peers=first.config.peers[:1])
    desk.start(1)
    assert desk.acting() == {(1,), (2, 3)}


@pytest.mark.usefixtures("unchecked")
def test_parts_with_different_policies_are_both_primary_before_they_have_agreed() -> None:
    cluster = SimCluster(3)
    cluster[3].config = replace(cluster[3].config, quorum=QuorumConfig("none"))
    cluster.partition({1, 2}, {3})
    with cluster:
        cluster.advance(4)
        cluster[1].request(SESSION, 1 << 21, "node", "bootstrap", {})
        cluster.advance(2)
        assert [cluster[node].view.primary for node in (1, 2, 3)] == [True] * 3


@pytest.mark.usefixtures("unchecked")
def test_two_holders_after_an_override_while_the_majority_runs() -> None:
    desk = Desk(policy="majority")
    desk.sim.partition({1, 2}, {3})
    desk.sim.advance(4)
    desk.call(3, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert all("fence" in desk.lock(at) for at in (1, 3))


def test_a_host_whose_clock_stands_still_still_has_its_lease_when_another_gets_the_lock(monkeypatch) -> None:
    stage = Stage()
    _, held = stage.holding(3)
    host = stage.cluster[3]
    host.pause(frozen=True)
    monkeypatch.setattr("dlm.testing.rules.HolderRules.check", lambda self, handle: None)
    lease_until = host.core.by_name["dlm"].replica.lease.deadline
    assert stage.holding(1)[1].fence > held.fence
    assert host.clock() < lease_until


def test_both_sides_act_under_policy_none() -> None:
    desk = Desk(policy="none")
    desk.sim.partition({1, 2}, {3})
    desk.sim.advance(4)
    assert desk.acting() == {(1, 2), (3,)}
