"""A node is cut off after its JOIN and before the commit token reaches it. The other nodes stay together."""

import pytest

from tests.vsync.scenarios.broken_paths import WITHOUT_ROLL_CALL, both, broken, cluster_under
from vsync.types.timing import Timing

#: Seconds after the view change has begun: around the first JOINs, and around their repetition.
MOMENTS = [*(step * 0.0001 for step in range(15)), *(0.05 + step * 0.0007 for step in range(15))]
CASES = [
    pytest.param(size, starter, victim, policy, marks=[pytest.mark.long] * (size > 3))
    for size in (3, 5)
    for starter in range(1, size + 1)
    for victim in range(1, size + 1)
    for policy in (WITHOUT_ROLL_CALL, "majority")
    if policy == WITHOUT_ROLL_CALL or starter == 1  # only the rules of Gather go by the order of the JOINs
]


def others_stay_together(size, starter, victim, moment, seed, policy, timing=None):
    with cluster_under(policy, size, seed, timing) as cluster:
        cluster.settle()
        cluster.advance(0.3)
        others = {node.id for node in cluster} - {victim}
        for node in cluster:
            node.recorder.views.clear()
        first = cluster[starter].core
        cluster[starter]._do(lambda now: (first.fire(now), first.reform("a test"), first.fire(now)))
        cluster.advance(moment)
        cluster.partition(others, {victim})
        cluster.advance(3)
        assert {cluster[node].view.nodes for node in others} == {tuple(sorted(others))}
        return all(others <= set(view.nodes) for node in others for view in cluster[node].recorder.views)


@pytest.mark.parametrize(("size", "starter", "victim", "policy"), CASES)
@pytest.mark.long(except_every=3)
def test_a_node_that_is_cut_off_during_a_view_change_does_not_split_the_others(size, starter, victim, policy):
    moments = enumerate(MOMENTS, 1)
    assert [
        moment for seed, moment in moments if not others_stay_together(size, starter, victim, moment, seed, policy)
    ] == []


def test_the_same_with_a_longer_join_interval():
    timing = Timing(join=100_000)
    for seed, moment in enumerate(MOMENTS, 1):
        assert others_stay_together(3, 2, 2, moment, seed, WITHOUT_ROLL_CALL, timing)


@pytest.mark.long
@pytest.mark.parametrize(("size", "timing"), [(5, Timing(join=300_000, consensus=600_000)), (16, Timing())])
def test_with_roll_calls_the_same_holds_for_rare_joins_and_many_nodes(size, timing):
    for seed, moment in list(enumerate(MOMENTS, 1))[::6]:
        assert others_stay_together(size, 1, 1 + seed % size, moment, seed, "majority", timing)


def test_a_representative_that_fails_as_the_second_node_costs_only_one_consensus_timeout():
    """Any further wait would let the leases of the healthy nodes expire."""
    with cluster_under(WITHOUT_ROLL_CALL, 5, 1) as cluster:
        cluster.settle()
        cluster[5].pause()
        cluster.run_until(lambda: cluster[1].state == "gather", 3)
        cluster.advance(0.1)
        cluster[1].pause()
        cluster.run_until(lambda: cluster[2].core.engine.gathering.failed, 1)
        timing = cluster[2].config.timing
        cluster.advance((timing.consensus + timing.join) / 1e6)
        assert cluster[2].view.nodes == (2, 3, 4)


def test_of_the_two_ends_of_a_broken_path_gather_fails_the_higher_id():
    cluster = broken(4, policy=WITHOUT_ROLL_CALL)
    for path in both(2, 3):
        cluster.network.cut(*path)
    cluster.advance(1.7)
    assert {cluster[node].view.nodes for node in (1, 2, 4)} == {(1, 2, 4)}
