"""Statements of docs/guarantees.md that no other test checks, and the cases that it warns of. Virtual time."""

from __future__ import annotations

from collections import Counter
from copy import deepcopy
from dataclasses import replace

import pytest

from dlm.protocol.modes import EX, NL
from tests.dlm.operated import LONG, Operated
from tests.dlm.stage import Stage
from tests.lab.ring.frame_faults import TYPE_AT
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import LinkOptions
from tests.manual.desk import Desk
from vsync.service import Credentials
from vsync.testing.evs_views import Violation
from vsync.types.views import QuorumConfig, Timing
from vsync.wire.frames import FrameType


@pytest.fixture
def unchecked(monkeypatch: pytest.MonkeyPatch) -> None:
    """The operator breaks a rule, so the simulator must not stop at the first sign of two clusters."""
    monkeypatch.setattr("tests.lab.ring.quorum_rules.QuorumRules._check", lambda self, view: None)


def both_get_the_lock(desk: Desk, one: int, other: int) -> bool:
    """True if both nodes grant one name for EX, and the first still has its lease when the second does."""
    granted = all("fence" in desk.lock(at) for at in (one, other))
    return granted and all(desk.sim[at].clock() < lease_of(desk, at) for at in (one, other))


def lease_of(desk: Desk, at: int) -> int:
    """The deadline that the client reads in its lease page."""
    return desk.sim[at].core.by_name["dlm"].lease(SESSION)[1]


@pytest.mark.parametrize("fault", ["killed", "hangs", "cut off"])
def test_others_get_the_locks_of_a_failed_node_after_its_lease_of_two_seconds(fault: str) -> None:
    stage = Stage(timing=Timing(keep=0))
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
    stage = Stage(nodes=5, timing=Timing(keep=0))
    _, held = stage.holding(5)
    stage.cluster.partition({1, 2, 3}, {4, 5})
    waiting = stage.locks.lock(stage.client(4), b"free")
    cut_at = stage.cluster.now
    assert stage.holding(1)[1].fence > held.fence
    assert not held.valid()
    assert stage.cluster.now - cut_at == pytest.approx(2, abs=0.3)
    stage.cluster.advance(3)
    assert not waiting.ok
    stage.cluster.heal()
    stage.answered(waiting)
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


@pytest.mark.parametrize("order", ["agreed", "safe"])
def test_a_group_gets_a_safe_message_only_when_all_nodes_have_it(order: str) -> None:
    """Node 3 has no member of the group, and still counts."""
    heard = []

    class Member(Desk):
        def push(self, node, session, service, kind, data):
            if service == "group":
                heard.append(kind)

    desk = Member(policy="majority")
    desk.call(1, "group", "join", group="g")
    heard.clear()
    desk.sim.network.drop = lambda src, dst, frame: dst == 3 and frame[TYPE_AT] == FrameType.DATA
    desk.post(1, "group", "send", group="g", data=b"text", order=order)
    desk.sim.advance(0.2)
    assert heard == ([] if order == "safe" else ["message"])
    desk.sim.network.drop = None
    desk.sim.advance(0.2)
    assert heard == ["message"]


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


def test_one_holder_if_the_files_know_the_longer_lease_when_all_disks_are_lost() -> None:
    stage = Operated(leases=(LONG,) * 3)
    _, held = stage.holding(3)
    for node in stage.cluster.nodes.values():
        node.crash()
        node.lose_disk()
        node.leases = []
    for node in stage.cluster.nodes.values():
        node.start()
    stage.takes_over(1, held)


@pytest.mark.usefixtures("unchecked")
def test_fences_fall_if_all_disks_are_lost_while_ring_numbers_are_ahead_of_the_clock() -> None:
    desk = Desk(policy="majority")
    desk.crash(1, 2)
    desk.call(3, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    before = desk.lock(3)["fence"]
    desk.crash(3)
    for node in desk.sim:
        node.disk, node.wall_clock = None, lambda: (before >> 32) - 60
    desk.start(1, 2, 3)
    assert desk.lock(3)["fence"] < before


@pytest.mark.usefixtures("unchecked")
def test_the_one_node_of_an_old_file_begins_a_second_cluster_with_an_empty_disk() -> None:
    desk = Desk(policy="majority")
    first = desk.sim[1]
    desk.crash(1)
    first.disk, first.config = None, replace(first.config, peers=first.config.peers[:1])
    desk.start(1)
    assert desk.acting() == {(1,), (2, 3)}
    assert both_get_the_lock(desk, 1, 2)


@pytest.mark.usefixtures("unchecked")
def test_parts_with_different_policies_are_both_primary_before_they_have_agreed() -> None:
    desk = Desk(policy="majority", start=(1, 2))
    desk.sim[3].config = replace(desk.sim[3].config, quorum=QuorumConfig("none", unsafe=True))
    desk.sim.partition({1, 2}, {3})
    desk.start(3)
    desk.call(1, "node", "bootstrap")
    assert both_get_the_lock(desk, 1, 3)


def test_a_file_with_another_policy_does_no_harm_after_the_nodes_have_agreed() -> None:
    desk = Desk(policy="majority")
    desk.crash(3)
    desk.sim[3].config = replace(desk.sim[3].config, quorum=QuorumConfig("none", unsafe=True))
    desk.sim.partition({1, 2}, {3})
    desk.start(3)
    assert desk.acting() == {(1, 2)}


@pytest.mark.usefixtures("unchecked")
def test_two_holders_after_an_override_while_the_majority_runs() -> None:
    desk = Desk(policy="majority")
    desk.sim.partition({1, 2}, {3})
    desk.sim.advance(4)
    desk.call(3, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert both_get_the_lock(desk, 1, 3)


@pytest.mark.usefixtures("unchecked")
def test_two_holders_if_an_operator_says_that_running_nodes_are_off() -> None:
    desk = Desk()
    desk.sim.partition({1, 2}, {3})
    desk.sim.advance(4)
    assert desk.set(1, 1, 2)["primary"]
    assert desk.set(3, 3, off=[1, 2])["primary"]
    desk.sim.advance(3)
    assert both_get_the_lock(desk, 1, 3)


@pytest.mark.usefixtures("unchecked")
@pytest.mark.parametrize("restored", [False, True])
def test_two_holders_if_a_state_directory_comes_back_from_a_backup(restored: bool) -> None:
    desk = Desk(5, "last_man_standing")
    backup = desk.sim[3].disk, deepcopy(desk.sim[3].copies)
    for nodes in ((4, 5), (3,)):
        for node in nodes:
            desk.sim[node].crash()
        desk.sim.advance(4)
    desk.sim.partition({1, 2}, {3, 4, 5})
    if restored:
        desk.sim[3].disk, desk.sim[3].copies = backup
    for node in (3, 4, 5):
        desk.sim[node].start()
    desk.sim.advance(6)
    assert desk.acting() == ({(1, 2), (3, 4, 5)} if restored else {(1, 2)})
    assert not restored or both_get_the_lock(desk, 1, 3)


def test_a_host_whose_clock_stands_still_still_has_its_lease_when_another_gets_the_lock(monkeypatch) -> None:
    stage = Stage()
    _, held = stage.holding(3)
    host = stage.cluster[3]
    host.pause(frozen=True)
    for rule in ("check", "granted"):
        monkeypatch.setattr(f"tests.lab.locks.rules.HolderRules.{rule}", lambda self, handle: None)
    _, new = stage.holding(1)
    assert new.fence > held.fence
    host.resume()
    assert held.valid()
    assert new.valid()
    stage.until(lambda: not held.valid(), within=host.config.timing.lease / 1e6)


@pytest.mark.parametrize("unsafe", [False, True])
@pytest.mark.parametrize("policy", ["two_node", "none"])
def test_both_sides_act_and_grant_without_fence_agents_only_if_unsafe(policy: str, unsafe: bool) -> None:
    class Unfenced(Desk):
        def begin(self, cluster):
            for node in cluster:
                node.config = replace(node.config, quorum=QuorumConfig(policy, unsafe=unsafe))

    desk = Unfenced(2, policy)
    desk.sim.partition({1}, {2})
    desk.sim.advance(4)
    assert desk.acting() == {(1,), (2,)}
    if unsafe:
        assert both_get_the_lock(desk, 1, 2)
    else:
        assert [desk.lock(at)["code"] for at in (1, 2)] == ["unsafe"] * 2


@pytest.mark.parametrize(("uid", "answer"), [(0, None), (1001, "permission")])
def test_the_others_believe_a_member_that_calls_its_client_root(uid: int, answer: str | None) -> None:
    desk = Desk(policy="majority")
    for at, user in ((1, 1000), (2, uid)):
        desk.sim[at].close_session(SESSION)
        desk.sim[at].admit(SESSION, Credentials(100, user, user))
    fence = desk.lock(1)["fence"]
    reply = desk.call(2, "dlm", "break", name=b"x", node=1, session=SESSION, h=1, fence=fence)
    assert reply.get("code") == answer
    desk.sim.advance(3)
    assert ("fence" in desk.lock(3)) == (answer is None)


@pytest.mark.parametrize(("nodes", "delay"), [(2, 20_000), (3, 1_000), (3, 20_000), (5, 20_000)])
def test_a_slow_network_slows_each_lock_of_a_name_that_several_nodes_use(nodes: int, delay: int) -> None:
    desk = Desk(nodes, "majority", links=LinkOptions(delay, delay))
    for at in desk.sim.nodes:
        desk.call(at, "dlm", "lock", h=1, name=b"x", mode=NL)
    began = desk.sim.now
    for h in range(2, 12):
        at = 1 + h % nodes
        for verb, args in (("lock", {"name": b"x", "mode": EX}), ("unlock", {})):
            rid = desk.post(at, "dlm", verb, h=h, **args)
            desk.sim.run_until(lambda rid=rid: rid in desk.replies, 5)
            assert "code" not in desk.replies[rid]
    assert (desk.sim.now - began) / 10 >= 1.99 * delay / 1e6  # a round trip
