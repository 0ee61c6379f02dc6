"""What the simulator has found, one test each."""

from __future__ import annotations

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.vsync.scenarios.world import LOSE, World

pytestmark = pytest.mark.long


def test_nodes_that_gave_each_other_up_do_not_ring_alone_for_ever() -> None:
    """Each had failed all others, formed a ring of one, heard a JOIN, failed again: thousands of rings a second."""
    world, joins = World(2).together(), []

    def intercept(kind: str, source: int, target: int, frame: bytes) -> str:
        if kind == "JOIN" and source == 2:
            joins.append(frame)
        return LOSE

    world.rule = intercept
    world.do("gone 2 1")
    world.frame(1, joins[0])
    world.do("run 10")
    assert world.ring(1) == [], "a node that is called failed listens before it forms its own ring"
    world.until(lambda: world.ring(1) == [1], 5000, step=10)
    world.do("run 10000")  # any back-off is over
    world.frame(1, joins[0])
    assert world.ring(1) == [1], "the same JOIN does not break up that ring"


def test_packets_that_do_not_get_there_are_sent_by_another() -> None:
    """Node 1 does not reach node 3, off the token's way: it answered 3's requests in vain before 2 could.

    3 was failed for not receiving, came back at once, and was failed again.
    """
    with SimCluster(n=3, seed=1) as cluster:
        cluster.settle()
        view = cluster[1].view
        cluster.network.cut(1, 3)
        for number in range(100):
            cluster[1].send(b"%d" % number)
        cluster.run_until(lambda: len(cluster[3].delivered) == 100, 1, "what node 3 misses")
        assert cluster[3].delivered == cluster[1].delivered
        assert cluster[1].view is view
