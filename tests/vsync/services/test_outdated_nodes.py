"""What the members of a view know about nodes of the last release."""

from tests.mutation import fails_with, reverted
from vsync.management.own_node import standing_of
from vsync.services.nodes import NodesService
from vsync.testing import SimCluster


@fails_with(reverted(NodesService.asides, "**report(self.outdated), ", ""))
def test_a_node_of_the_last_release_counts_until_it_returns_upgraded():
    def restart(node, former=False):
        cluster[node].former = former
        cluster.restart(node)

    def known():
        cluster.settle()
        return {standing_of(node.core).outdated for node in cluster if node.up}

    with SimCluster(5) as cluster:
        assert known() == {()}
        cluster.crash(5)
        restart(5, former=True)
        assert known() == {(5,)}
        cluster.crash(5)
        assert known() == {(5,)}
        for node in (1, 2, 3, 4):  # in the end, no process has seen it
            cluster.crash(node)
            restart(node)
            assert known() == {(5,)}
        restart(5)
        assert known() == {()}
