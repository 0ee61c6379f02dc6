"""The rules about healthy nodes apply when docs/guarantees.md says so, and notice a ring that breaks them."""

from itertools import count, islice

import pytest

from tests.lab.locks.health_rules import BESIDE_SICK, OUTAGES, STALLS
from tests.lab.locks.mutants import NO_ROLL_CALL
from tests.lab.locks.swarm.plan import draw_plan
from tests.lab.locks.swarm.run import run_plan
from tests.lab.locks.workload import LockOptions, LockPlugin, lock_plugins
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import LinkOptions, Options, draw
from tests.lab.ring.simulator.run import run
from tests.lab.ring.simulator.sick_ports import PortFault
from tests.mutation import fails_with
from vsync.testing.evs_views import Violation
from vsync.types.timing import Timing
from vsync.types.views import QuorumConfig

IDLE = LockOptions(clients=0, names=1, interval=1_000_000, own=0.0, end=0.0, late=1, modes=())


class Watched(SimCluster):
    def __init__(self, former=(), **options):
        self.locks = LockPlugin(1, IDLE)
        super().__init__(options=Options(**options), plugins=[self.locks, self.locks.health_rules])
        for node in self:
            node.former = node.id in former
            node.start()
        self.advance(3)

    def covered(self):
        return {node for node in self.nodes if self.locks.health_rules.covered_since(node) is not None}

    def outage(self, is_on):
        self.network.changed()
        self.network.ports.has_outage = is_on


#: A fault, and the nodes that are still covered.
FAULTS = {
    "none": (lambda cluster: None, {1, 2, 3, 4, 5}),
    "crash": (lambda cluster: cluster.crash(1), {2, 3, 4, 5}),
    "pause": (lambda cluster: cluster[2].pause(), {1, 3, 4, 5}),
    "slow disk": (lambda cluster: setattr(cluster[3], "write_time", 500_000), {1, 2, 4, 5}),
    "bad port": (lambda cluster: cluster.network.ports.faults.update({4: PortFault(0.2)}), {1, 2, 3, 5}),
    "broken path": (lambda cluster: cluster.network.cut(1, 2), {3, 4, 5}),
    "minority": (lambda cluster: cluster.partition({1, 2}, {3, 4, 5}), {3, 4, 5}),
    "no majority": (lambda cluster: cluster.partition({1, 2}, {3, 4}), set()),
    "full packets pass": (lambda cluster: cluster.network.limit(1, 2, 9_000), set()),
}


@pytest.mark.parametrize("name", FAULTS)
@pytest.mark.long(except_every=3)
def test_a_fault_ends_the_cover_of_the_nodes_that_it_touches(name):
    cluster, (fault, covered) = Watched(), FAULTS[name]
    fault(cluster)
    assert cluster.covered() == covered
    cluster.advance(3)
    assert cluster.covered() == covered


def test_a_node_is_healthy_again_two_token_timeouts_after_its_fault():
    cluster = Watched(nodes=3)
    cluster[1].pause()
    cluster[1].resume()
    cluster.advance(1.9)
    assert cluster.covered() == {2, 3}
    cluster.advance(0.4)
    assert cluster.covered() == {1, 2, 3}


@pytest.mark.parametrize(
    "options",
    [
        {"quorum": QuorumConfig(policy="last_man_standing")},
        {"timing": Timing(lease=1_900_000)},
        {"links": LinkOptions(delay_high=9_000)},
        {"links": LinkOptions(loss=0.01)},
    ],
)
def test_no_node_is_covered_outside_the_limits(options):
    assert not Watched(nodes=3, **options).covered()


def test_nodes_are_covered_during_a_rolling_upgrade():
    assert Watched(nodes=3, former=[3]).covered() == {1, 2, 3}


def test_a_third_sick_node_is_outside_the_limits_until_one_has_been_down_for_a_while():
    cluster = Watched(nodes=7)
    for node in (1, 2, 3):
        cluster.crash(node)
    assert not cluster.covered()
    cluster.advance(3)
    assert cluster.covered() == {4, 5, 6, 7}


@fails_with(NO_ROLL_CALL, raises=Violation)
def test_a_second_failure_during_the_view_change_costs_the_majority_nothing():
    cluster = Watched()
    cluster[5].pause()
    cluster.run_until(lambda: cluster[1].state == "commit", 2)
    cluster[3].pause()
    cluster.advance(3)
    assert cluster.covered() == {1, 2, 4}


def test_the_eviction_of_a_healthy_node_is_noticed():
    cluster = Watched(nodes=3)
    cluster.locks.lockers[2].replica.lease.generation += 1
    with pytest.raises(Violation, match="HEALTHY: the locks of node 2 are lost"):
        cluster.advance(0.3)


@pytest.mark.parametrize("resend_after", [0, 50_000], ids=["udp", "tcp"])
@pytest.mark.long(except_every=2)
def test_a_short_outage_evicts_no_node(resend_after):
    cluster = Watched()
    cluster.network.ports.resend_after = resend_after
    cluster.outage(True)
    cluster.advance(1.5)
    cluster.outage(False)
    cluster.advance(3)
    assert cluster.counted[OUTAGES] == 1
    assert cluster.covered() == {1, 2, 3, 4, 5}


TIE_BREAKER = QuorumConfig(auto_tie_breaker=True)


@pytest.mark.parametrize(
    "options", [{"nodes": 3, "votes": (3, 1, 1)}, {"nodes": 2, "quorum": TIE_BREAKER}], ids=["votes", "tie breaker"]
)
def test_a_node_with_a_quorum_by_itself_keeps_its_locks_in_an_outage_and_excludes_the_others(options):
    cluster = Watched(**options)
    cluster.outage(True)
    for _ in range(15):
        cluster.advance(0.1)
        assert cluster.locks.lockers[1].lease(0)[1] > cluster[1].clock()
    assert cluster[1].view.nodes == (1,)
    cluster.outage(False)
    cluster.advance(3)
    assert cluster.covered() == cluster.nodes.keys()


@pytest.mark.parametrize(
    ("options", "node"),
    [
        ({}, 2),
        ({"votes": (3, 1, 1)}, 1),
        ({"votes": (2, 1, 1)}, 2),
        ({"votes": (1, 1, 2), "quorum": TIE_BREAKER}, 2),
    ],
    ids=["equal votes", "a quorum by itself", "half of the votes", "half of the votes, but not the tie breaker"],
)
def test_an_eviction_during_an_outage_is_noticed(options, node):
    cluster = Watched(nodes=3, **options)
    cluster.outage(True)
    cluster.locks.lockers[node].replica.lease.generation += 1
    with pytest.raises(Violation, match="OUTAGE"):
        cluster.advance(0.3)


def stalled(**options):
    cluster = Watched(nodes=3, **options)
    cluster[2].stall()
    cluster[3].stall()
    cluster.advance(0.1)
    return cluster


def test_a_stall_of_a_majority_evicts_no_other_node():
    cluster = stalled()
    cluster.advance(5)
    cluster[2].resume()
    cluster[3].resume()
    cluster.advance(3)
    assert cluster.counted[STALLS] == 1
    assert cluster.covered() == {1, 2, 3}


def test_an_eviction_during_a_stall_is_noticed():
    cluster = stalled()
    cluster.locks.lockers[1].replica.lease.generation += 1
    with pytest.raises(Violation, match="STALL"):
        cluster.advance(0.3)


def test_another_fault_during_a_stall_may_evict_the_node():
    cluster = stalled()
    generation = cluster.locks.lockers[1].lease(0)[0]
    cluster.partition({2, 3})
    cluster[2].resume()
    cluster[3].resume()
    cluster.advance(2)
    cluster.heal()
    cluster.run_until(lambda: cluster.locks.lockers[1].lease(0)[0] > generation, 3)


def test_a_stall_is_judged_during_a_rolling_upgrade():
    assert stalled(former=[3]).counted[STALLS]


def test_the_lock_simulator_judges_stalls_of_a_majority():
    drawn = islice((options for seed in count(1) if (options := draw(seed, 5)).stall_interval), 10)
    assert any(run(options, lock_plugins(options.seed)).counted[STALLS] for options in drawn)


def test_planned_restarts_lead_to_no_probation():
    cluster = Watched(nodes=3)
    for _ in range(6):
        cluster[3].restart(cleanly=True, wanted=lambda: True)
        cluster.advance(1)
        assert cluster[3].view.nodes == (1, 2, 3)


@pytest.mark.long
def test_random_runs_apply_the_rule_beside_sick_hosts():
    plans = islice((plan for plan in map(draw_plan, count(1)) if plan.ring.sick_interval), 10)
    assert any(run_plan(plan).counted[f"{BESIDE_SICK} (ms)"] for plan in plans)


@pytest.mark.long
def test_the_lock_simulator_applies_the_rule_beside_sick_hosts():
    drawn = islice((options for seed in count(1) if (options := draw(seed, 3)).sick_interval), 10)
    assert any(run(options, lock_plugins(options.seed)).counted[f"{BESIDE_SICK} (ms)"] for options in drawn)
