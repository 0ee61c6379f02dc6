"""No automatic change takes a cluster below ``--expect`` voters, or below ``--voters`` if that is smaller."""

import pytest

from tests.mutation import fails_with, reverted
from tests.vsync.cluster.management.autopilot.cluster import AFTER_MS, Cluster
from vsync.cluster.management.autopilot import rules

sizes = pytest.mark.parametrize(("expect", "voters", "minimum"), [(4, 0, 4), (3, 5, 3), (5, 3, 3)])


def seven_nodes(expect, voters):
    cluster = Cluster(7, expect=expect, voters=voters)
    cluster.settle()
    return cluster


@fails_with(reverted(rules._may_remove, "other_voters >= least_voters", "True"))
@sizes
def test_dead_nodes_are_removed_down_to_the_minimum_size(expect, voters, minimum):
    cluster = seven_nodes(expect, voters)
    for node in range(7, minimum - 1, -1):
        cluster.lose(node)
        cluster.wait(100 * AFTER_MS)
        cluster.settle()
    assert cluster.votes == dict.fromkeys(range(1, minimum + 1), 1)


@sizes
def test_nodes_leave_with_their_stops_down_to_the_minimum_size(expect, voters, minimum):
    cluster = seven_nodes(expect, voters)
    for node in range(7, minimum - 1, -1):
        cluster.announce(node)
        assert cluster.resign(node) == (node > minimum)
        cluster.lose(node)
        cluster.settle()
    assert cluster.votes == dict.fromkeys(range(1, minimum + 1), 1)


@fails_with(reverted(rules.resign, "len(staying) < store.autopilot.least_voters", "False"))
@sizes
def test_two_nodes_that_stop_together_do_not_take_it_below_the_minimum_size(expect, voters, minimum):
    cluster = Cluster(minimum + 1, expect=expect, voters=voters)
    cluster.settle()
    stopping = minimum, minimum + 1
    for node in stopping:
        cluster.announce(node)
    for node in stopping:
        cluster.resign(node)
    assert sum(cluster.votes.values()) >= minimum
