"""An operator goes on without the majority, and the absent nodes come back. Whole clusters under virtual time."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from tests.dlm.stage import IDLE, Stage
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.faults.overrides import lose_the_majority
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import scaled
from tests.manual.desk import Desk
from tests.mutation import fails_with, reverted
from vsync.core.core import Core
from vsync.quorum.policy import REMOVED, MemberFlags
from vsync.ring.membership import commit, node_lists
from vsync.ring.membership.admission import RING_MARGIN
from vsync.ring.state_record import StateRecord
from vsync.testing.evs_views import Violation


class KeepsItsTable(Core):
    """Writes its entry like a member that carries an override on through a change of the nodes."""

    def _member_flags(self):
        return super()._member_flags() & ~MemberFlags.STARTS_OVER


def override(stage: Stage, at: int) -> None:
    stage.cluster.disturbed()
    stage.cluster[at].request(SESSION, 1 << 21, "node", "bootstrap", {"override": True})
    stage.until(lambda: stage.cluster[at].view.primary)


def test_an_override_revives_no_lock_and_lowers_no_fence() -> None:
    stage = Stage()
    cluster = stage.cluster
    _, old = stage.holding(3)
    cluster.partition({1, 2}, {3})
    for _ in range(3):
        cluster.crash(2)
        cluster.restart(2)
        cluster.advance(1)
    _, between = stage.holding(1)
    cluster.crash(1)
    cluster.crash(2)
    clock = cluster[3].wall_clock()
    override(stage, 3)
    assert cluster[3].view.id.seq > clock + RING_MARGIN
    _, new = stage.holding(3)
    assert not old.valid()
    assert new.fence > between.fence > old.fence


def without_the_majority(policy: str = "majority") -> Desk:
    """Node 3 has gone on alone, and holds the lock since before it removed the two others."""
    desk = Desk(policy=policy)
    desk.crash(1, 2)
    desk.call(3, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert "fence" in desk.lock(3)
    for node in (1, 2):
        assert "code" not in desk.call(3, "nodes", "remove", node=node)
    return desk


def test_a_lock_taken_after_the_override_outlasts_the_removals() -> None:
    desk = without_the_majority()
    desk.sim.advance(3)
    assert desk.lock(3, h=2)["code"] == "again"


@pytest.mark.parametrize("policy", ["majority", "last_man_standing"])
def test_a_node_that_has_heard_of_its_removal_never_votes_again(policy: str) -> None:
    """The other removed node has heard nothing. Both are behind a cut, and restart there."""
    desk = without_the_majority(policy)
    desk.start(1)
    desk.sim.partition({1, 2}, {3})
    desk.start(2)
    assert desk.acting() == {(3,)}
    desk.crash(1, 2)
    desk.start(1, 2)
    desk.call(1, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert desk.acting() == {(3,)}
    assert desk.sim[1].view.quorum.why == REMOVED.format(node=1)


def test_a_removed_node_that_is_added_again_gets_its_vote_back() -> None:
    desk = without_the_majority()
    desk.start(1)
    desk.call(3, "nodes", "add", node=1, name="n1", addresses=["127.0.0.1:7001"], votes=0)
    desk.sim.advance(5)
    assert desk.acting() == {(1, 3)}
    assert not StateRecord.decode(desk.sim[1].disk).tells_removal_of(1)


def test_removed_nodes_behind_a_cut_act_until_they_are_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """The operator breaks a rule here, so the chain of primary views is not checked."""
    monkeypatch.setattr("tests.lab.ring.quorum_rules.QuorumRules._link", lambda self, primary: None)
    desk = without_the_majority()
    desk.sim.partition({1, 2}, {3})
    desk.start(1, 2)
    assert "fence" in desk.lock(1)
    desk.sim.heal()
    desk.sim.advance(5)
    assert desk.acting() == {(3,)}
    assert desk.lock(3, h=2)["code"] == "again"


@fails_with(reverted(commit.next_ring_seq, "if is_complete and", "if"))
def test_removed_nodes_that_return_much_later_do_not_outrank_the_survivor(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ring numbers also say which view is newer, so they must not follow the clock while a node is absent."""
    monkeypatch.setattr("tests.lab.ring.quorum_rules.QuorumRules._link", lambda self, primary: None)
    desk = without_the_majority()
    clock = desk.sim[3].view.id.seq + RING_MARGIN
    desk.sim.core_factory = lambda *known: Core(*known[:-1], clock)
    desk.sim.partition({1, 2}, {3})
    desk.start(1, 2)
    desk.sim.heal()
    desk.sim.advance(5)
    assert desk.acting() == {(3,)}
    assert desk.lock(3, h=2)["code"] == "again"


@fails_with(reverted(commit.next_ring_seq, ", *e.peers.newest.nodes", ""))
def test_removed_nodes_do_not_outrank_a_survivor_whose_addition_the_first_has_missed(monkeypatch) -> None:
    """Node 1 forms their ring, and its own list has no other nodes."""
    monkeypatch.setattr("tests.lab.ring.quorum_rules.QuorumRules._link", lambda self, primary: None)
    desk = Desk(4, "majority")
    assert "code" not in desk.call(1, "nodes", "remove", node=4)
    desk.sim.advance(3)
    desk.crash(1)
    desk.call(2, "nodes", "add", node=4, name="n4", addresses=["127.0.0.1:7004"], votes=0)
    desk.sim.advance(8)
    desk.call(2, "nodes", "set", node=4, votes=1)
    desk.sim.advance(3)
    assert desk.acting() == {(2, 3, 4)}
    desk.crash(2, 3)
    desk.call(4, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert "fence" in desk.lock(4)
    for node in (1, 2, 3):
        assert "code" not in desk.call(4, "nodes", "remove", node=node)
    clock = desk.sim[4].view.id.seq + RING_MARGIN
    desk.sim.core_factory = lambda *known: Core(*known[:-1], clock)
    desk.sim.partition({1, 2, 3}, {4})
    desk.start(1, 2, 3)
    desk.sim.heal()
    desk.sim.advance(5)
    assert desk.acting() == {(4,)}
    assert desk.lock(4, h=2)["code"] == "again"


@pytest.mark.parametrize(("older", "answer"), [((), None), ((5,), "again")])
def test_an_override_keeps_the_table_at_all_members_if_one_of_them_keeps_it(older, answer) -> None:
    desk = Desk(5, "majority", core_factory=lambda c, *more: (KeepsItsTable if c.node in older else Core)(c, *more))
    desk.lock(5)
    desk.crash(1, 2, 3)
    desk.call(4, "node", "bootstrap", override=True)
    desk.sim.advance(3)
    assert desk.lock(4).get("code") == answer


def test_fences_rise_when_an_operator_vouches_for_nodes_that_went_on() -> None:
    desk = Desk()
    desk.sim.partition({1, 2}, {3})
    desk.sim.advance(4)
    desk.set(1, 1, 2)
    for _ in range(3):
        desk.sim.crash(2)
        desk.start(2)
    before = desk.lock(1)["fence"]
    desk.crash(1, 2)
    assert desk.set(3, 3, off=[1, 2])["primary"]
    desk.sim.advance(3)
    assert desk.lock(3)["fence"] > before


def play(seed: int) -> LockPlugin:
    locks = LockPlugin(seed, replace(IDLE, clients=2, names=2, interval=100_000))
    with SimCluster(3 + seed % 3, seed, timing=scaled(0.2), plugins=[locks]) as cluster:
        cluster.advance(1.5)
        lose_the_majority(cluster, Random(seed))
        assert cluster.checkers.quorum.chain
    return locks


@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 12))])
def test_the_procedure_breaks_no_rule_while_clients_lock(seed: int) -> None:
    assert play(seed).granted


@pytest.mark.long
@pytest.mark.parametrize(
    ("target", "without"),
    [
        ("vsync.quorum.policy._keeps_state", lambda entries: True),
        ("vsync.core.core.Core.skip_ring_numbers", lambda core: None),
        (f"{node_lists.__name__}.removal_is_news", lambda engine: False),
    ],
    ids=["empty table", "ring numbers", "stored removal"],
)
def test_the_checkers_notice_a_missing_rule(target, without, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(target, without)
    with pytest.raises(Violation):
        list(map(play, range(3, 12)))
