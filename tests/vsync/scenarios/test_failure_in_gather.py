"""A node is cut off after its JOIN and before the commit token reaches it. The other nodes stay together."""

import pytest

from vsync.testing import SimCluster

#: Seconds after the view change has begun: around the first JOINs, and around their repetition.
MOMENTS = [*(step * 0.0001 for step in range(15)), *(0.05 + step * 0.0007 for step in range(15))]
CASES = [
    pytest.param(size, starter, victim, marks=[pytest.mark.long] * (size > 3))
    for size in (3, 5)
    for starter in range(1, size + 1)
    for victim in range(1, size + 1)
]


def others_stay_together(size, starter, victim, moment, seed):
    with SimCluster(size, seed) as cluster:
        cluster.settle()
        cluster.advance(0.3)
        others = {node.id for node in cluster} - {victim}
        for node in cluster:
            node.recorder.views.clear()
        core = cluster[starter].core
        cluster[starter]._do(lambda now: (core.fire(now), core.reform("a test"), core.fire(now)))
        cluster.advance(moment)
        cluster.partition(others, {victim})
        cluster.advance(3)
        assert {cluster[node].view.nodes for node in others} == {tuple(sorted(others))}
        return all(others <= set(view.nodes) for node in others for view in cluster[node].recorder.views)


@pytest.mark.parametrize(("size", "starter", "victim"), CASES)
def test_a_node_that_is_cut_off_during_a_view_change_does_not_split_the_others(size, starter, victim):
    moments = enumerate(MOMENTS, 1)
    assert [
        moment for seed, moment in moments if not others_stay_together(size, starter, victim, moment, seed)
    ] == []
