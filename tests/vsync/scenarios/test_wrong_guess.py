"""A node stores a view of a majority as pending before it has read the other entries. It may not be primary."""

from dataclasses import replace

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet
from vsync.quorum.policy import newest_primary
from vsync.ring import State
from vsync.types.views import QuorumConfig


def restarted(cluster):
    cluster.partition()
    for node in (1, 2):
        cluster.crash(node)
        cluster.restart(node)
    return (1, 2), (3,)


def wiped(cluster):
    cluster.partition()
    cluster.crash(1)
    cluster[1].lose_disk()
    cluster.restart(1)
    return (1, 2), (3,)


def left_behind(cluster):
    for rest in ((3, 4, 5), (4, 5)):
        cluster.partition(rest)
        cluster.advance(5)
    assert cluster[5].view.primary
    return (1, 2, 3), (4, 5)


@pytest.mark.parametrize(
    ("nodes", "quorum", "prepare"),
    [
        (3, QuorumConfig(wait_for_all=True), restarted),
        (3, QuorumConfig(), wiped),
        (5, QuorumConfig(policy="last_man_standing"), left_behind),
    ],
)
def test_a_crash_makes_no_primary_view_of_a_majority_without_quorum(nodes, quorum, prepare):
    """Otherwise the newest lock table would count as overtaken, and all its locks would be lost."""
    with SimCluster(options=replace(quiet(1, nodes), quorum=quorum)) as cluster:
        cluster.settle()
        majority, rest = prepare(cluster)
        cluster.advance(5)
        last = cluster[nodes].core.engine.record.last_primary
        cluster.partition(majority, rest)
        members = [cluster[node] for node in majority]
        cluster.run_until(lambda: all(recovered(node, majority) for node in members), 10)
        late = members[-1]
        assert late.core.engine.state is State.RECOVERY
        late.crash()
        cluster.partition(rest)
        late.start()
        cluster.advance(5)
        assert newest_primary(late.view.entries.values()) <= last
        cluster.heal()
        cluster.settle()


def recovered(node, majority):
    forming = node.core.engine.forming
    return node.view.nodes == majority or (forming and forming.complete_visits and (*forming.entries,) == majority)
