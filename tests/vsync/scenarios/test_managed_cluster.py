"""A managed cluster in the simulator: it grows from one node, and a new host fails at any instant."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from tests.effort import FRESH_SEED, effort
from tests.lab.ring.simulator.host import SESSION
from tests.mutation import fails_with, reverted
from tests.vsync.scenarios.managed import Cluster
from vsync.quorum.policy import _awaits_primary_view
from vsync.services.status import MANAGEMENT_VERBS
from vsync.testing.evs_views import Violation
from vsync.types.node_list import DIGEST_BYTES

POLICIES = ["majority", "last_man_standing"]


@pytest.mark.parametrize("policy", [POLICIES[0], pytest.param(POLICIES[1], marks=pytest.mark.long)])
def test_one_node_becomes_four_with_one_vote_each(policy: str) -> None:
    cluster = Cluster(1, policy)
    for votes in (1, 0), (1, 1, 1), (1, 1, 1, 1):
        cluster.stores.join(cluster.sim[1])
        cluster.rest()
        assert cluster.votes == votes
    assert cluster.sim[4].core.node_list.is_managed


def test_the_history_says_what_each_change_of_the_nodes_was() -> None:
    texts = [row["text"] for row in Cluster(3).sim[1].core.node.history.rows(0)]
    assert {"the cluster manages its keys", "n2 was added", "the votes of n3 went from 0 to 1"} <= set(texts)
    assert len(set(texts)) == len(texts)


def joiner_fails(new: int, policy: str, fault: str, steps: int) -> bool:
    """Node ``new`` fails after so many events, and comes back later. False if its join was over by then."""
    cluster = Cluster(new - 1, policy)
    sim, others = cluster.sim, tuple(range(1, new))
    cluster.stores.join(sim[1])
    sim.run_until(lambda: new in sim.nodes and sim[new].up, 10, "the start of the new host")
    end = sim.scheduler.steps + steps
    sim.run_until(lambda: sim.scheduler.steps >= end or not cluster.stores.disorder(), 10)
    early = bool(cluster.stores.disorder())
    if fault == "crash":
        sim.crash(new)
    else:
        sim.partition(others, {new})
    sim.advance(2 * (sim.options.timing.token + sim.options.timing.consensus) / 1e6)
    sim.run_until(lambda: cluster.acts(others), 10, f"a primary view after a {fault} at event {steps}")
    sim.heal()
    sim.restart(new)
    cluster.rest()
    assert cluster.votes == ((1, 0) if new == 2 else (1,) * new)
    return early


@pytest.mark.parametrize("fault", ["crash", "cut"])
def test_the_second_host_fails_while_it_joins(fault: str) -> None:
    assert joiner_fails(2, "majority", fault, 8)


@pytest.mark.parametrize("nodes", [1, 3])
def test_wait_for_all_does_not_wait_for_a_host_whose_join_has_failed(nodes: int) -> None:
    cluster = Cluster(nodes, wait_for_all=True)
    sim, members, new = cluster.sim, tuple(range(1, nodes + 1)), nodes + 1
    cluster.stores.join(sim[1])
    sim.run_until(lambda: new in sim.nodes and sim[new].up, 10, "the start of the new host")
    for node in (*members, new):
        sim.crash(node)
    for node in members:
        assert not any(each.up and each.view.primary for each in sim)
        sim.restart(node)
        sim.advance(1)
    assert cluster.acts(members)


def replace_third_node(cluster: Cluster) -> None:
    cluster.sim.crash(3)
    cluster.sim.run_until(lambda: cluster.acts((1, 2)), 10)
    cluster.stores.join(cluster.sim[1], replaces=3)


def restart_first_two(sim) -> None:
    for node in 1, 2:
        sim.crash(node)
    for node in 1, 2:
        sim.restart(node)


def has_other_list_pending(node) -> bool:
    record = node.up and node.core.engine.record
    return bool(record) and any(view.node_list not in (None, record.node_list) for view in record.pending_views)


def assert_first_two_wait(sim) -> None:
    sim.run_until(lambda: sim[1].view and sim[1].view.nodes == (1, 2), 10)
    assert not sim[1].view.primary
    assert sim[1].view.quorum.problem.code == "waits_for_all"


def restart_during_replacement() -> Cluster:
    """Node 3 is replaced with its vote. The others restart when they have accepted that, before it is in force."""
    cluster = Cluster(3, first=3, wait_for_all=True, auto_tie_breaker=True)
    sim = cluster.sim
    replace_third_node(cluster)
    sim.run_until(lambda: any(sim[node].core.engine.record.pending_views for node in (1, 2)), 10)
    restart_first_two(sim)
    return cluster


def test_wait_for_all_does_not_wait_for_a_successor_that_cannot_get_its_keys() -> None:
    cluster = restart_during_replacement()
    cluster.rest()
    assert cluster.acts((1, 2, 3))
    assert cluster.sim[3].core.node_list.added_in(3) == cluster.sim[3].core.node_list.version


@fails_with(reverted(_awaits_primary_view, " and all(entry.pending for entry in storing)", ""))
def test_wait_for_all_waits_for_a_successor_that_has_been_a_member() -> None:
    """It may be the only node that still has the lock table."""
    cluster = Cluster(3, first=3, wait_for_all=True, auto_tie_breaker=True)
    sim = cluster.sim
    replace_third_node(cluster)
    sim.run_until(lambda: cluster.acts((1, 2, 3)), 10)
    sim.partition({1, 2}, {3})
    restart_first_two(sim)
    assert_first_two_wait(sim)


@fails_with(reverted(_awaits_primary_view, "bool(storing) and ", ""))
def test_wait_for_all_waits_for_a_successor_after_an_interrupted_change_of_settings() -> None:
    """Settings from the files give the node list a new digest, but no new version."""
    cluster = Cluster(3, first=3, wait_for_all=True, auto_tie_breaker=True)
    sim = cluster.sim
    replace_third_node(cluster)
    cluster.rest()
    for node in 3, 2, 1:
        sim.run_until(lambda: cluster.acts((1, 2, 3)), 10)
        sim.crash(node)
        sim.run_until(partial(cluster.acts, tuple(sorted({1, 2, 3} - {node}))), 10)
        config = sim[node].config
        sim[node].config = replace(config, timing=replace(config.timing, token=config.timing.token + 10_000))
        sim.restart(node)
    sim.run_until(lambda: all(has_other_list_pending(sim[node]) for node in (1, 2, 3)), 10)
    sim.partition({1, 2}, {3})
    restart_first_two(sim)
    assert_first_two_wait(sim)


@pytest.mark.long
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("fault", ["crash", "cut"])
@pytest.mark.parametrize("new", [2, 3, 4])
def test_a_new_host_that_fails_at_any_instant_costs_no_quorum(new: int, fault: str, policy: str) -> None:
    """The later joins have hundreds of events. Each seed takes others of them."""
    stride = 1 if new == 2 else effort(13, 3)
    steps = FRESH_SEED % stride
    while joiner_fails(new, policy, fault, steps):
        steps += stride
    assert steps > 8


@pytest.mark.long
def test_a_vote_that_comes_too_early_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vsync.quorum.due_votes.is_harmless", lambda *args: True)
    with pytest.raises(Violation, match="a primary view after a crash"):
        joiner_fails(2, "majority", "crash", 1000)


def test_two_hosts_that_join_while_one_of_three_is_down_let_the_cluster_survive_another_failure() -> None:
    cluster = Cluster(3, first=3)
    sim = cluster.sim
    sim.crash(3)
    sim.run_until(lambda: cluster.acts((1, 2)), 10)
    cluster.stores.join(sim[1])
    sim.run_until(lambda: 4 in sim.nodes and cluster.acts((1, 2, 4)), 10)
    cluster.stores.join(sim[1])
    sim.run_until(lambda: cluster.votes == (1, 1, 1, 1, 1) and cluster.acts((1, 2, 4, 5)), 10)
    sim.crash(2)
    sim.run_until(lambda: cluster.acts((1, 4, 5)), 10)


def test_a_host_takes_the_place_of_a_node_that_has_died() -> None:
    cluster = Cluster(3, first=3)
    cluster.sim.crash(3)
    cluster.sim.run_until(lambda: cluster.acts((1, 2)), 10)
    cluster.stores.join(cluster.sim[2], replaces=3)
    cluster.sim.run_until(lambda: cluster.votes == (1, 1, 0), 10)
    cluster.rest()
    assert cluster.votes == (1, 1, 1)


def test_of_two_drafts_from_one_key_store_one_comes_into_force() -> None:
    cluster = Cluster(3, first=3)
    cluster.stores.answers.clear()
    for node in 1, 2:
        cluster.stores.change(cluster.sim[node])
    cluster.rest()
    assert cluster.stores.answers["alone", "ok"] == 1
    assert cluster.stores.answers.total() == 2


def test_a_draft_that_a_new_member_lacks_at_its_delivery_may_be_made_again() -> None:
    """The command waits for the token while a node comes back. The management repeats what is ``overtaken``."""
    cluster = Cluster(3, first=3)
    sim = cluster.sim
    sim.crash(3)
    sim.run_until(lambda: cluster.acts((1, 2)), 10)
    sim.restart(3)
    sim.run_until(lambda: sim[1].state != "operational", 10)
    before = sim[1].core.node_list
    args = {"after": before.digest, "digest": bytes(DIGEST_BYTES), "stored_at": [1, 2]}
    sim[1].request(SESSION, 7, "nodes", "key_store", args)
    assert not cluster.codes
    cluster.rest()
    assert (cluster.codes, sim[1].core.node_list) == (["overtaken"], before)


@pytest.mark.parametrize("verb", MANAGEMENT_VERBS)
def test_a_simulated_node_refuses_the_commands_that_need_threads(verb: str) -> None:
    cluster = Cluster(1)
    cluster.sim[1].request(SESSION, 7, "node", verb, {})
    assert cluster.codes == ["invalid"]
