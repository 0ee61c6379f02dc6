"""Two hosts do not hear each other, while all others hear both."""

from __future__ import annotations

from itertools import combinations, permutations

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.vsync.scenarios.broken_paths import both, broken, named, pauses, primary
from vsync.wire.frames import FrameType


def one_pause(nodes, paths, seed=1):
    cluster = broken(nodes, *paths, seed=seed)
    members = primary(cluster)
    assert len(members) >= nodes - 1
    assert pauses(cluster, 10) == 0
    assert len(members) == nodes or all(named(node) == sorted(paths) for node in cluster)
    cluster.heal()
    cluster.settle(within=1)
    assert not any(named(node) for node in cluster)


def every_path(nodes):
    ids = range(1, nodes + 1)
    return [both(*pair) for pair in combinations(ids, 2)] + [(path,) for path in permutations(ids, 2)]


@pytest.mark.parametrize("paths", every_path(3), ids=str)
@pytest.mark.long(except_every=3)
def test_one_broken_path_costs_one_pause(paths):
    one_pause(3, paths)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [4, 5])
def test_any_path_of_a_larger_cluster(nodes):
    for seed, paths in enumerate(every_path(nodes)):
        one_pause(nodes, paths, seed)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.long(except_every=2)
def test_the_node_comes_back_when_the_other_end_dies(nodes):
    cluster = broken(nodes, *both(1, nodes))
    cluster.advance(5)
    assert primary(cluster) == list(range(1, nodes))
    cluster.crash(1)
    cluster.settle(within=2.5)
    assert primary(cluster) == list(range(2, nodes + 1))


@pytest.mark.long
def test_another_node_joins_meanwhile():
    cluster = broken(5, *both(1, 5))
    cluster.crash(3)
    cluster.advance(5)
    cluster.restart(3)
    cluster.advance(3)
    assert primary(cluster) == [1, 2, 3, 4]
    assert pauses(cluster, 10) == 0


def test_a_node_that_hears_nobody_does_not_stop_the_ring():
    cluster = broken(3, (1, 3), (2, 3))
    assert primary(cluster) == [1, 2]
    assert pauses(cluster, 10) == 0
    cluster.heal()
    cluster.settle(within=1)


def test_nothing_is_sent_or_said_about_a_node_that_has_died():
    cluster = broken(3, *both(1, 3))
    cluster.advance(1)
    assert named(cluster[1])
    cluster.crash(3)
    cluster.advance(1.5)
    assert not named(cluster[1])
    cluster.advance(4)
    kinds = set()
    cluster.network.drop = lambda source, target, frame: kinds.add(frame[3])
    cluster.advance(1)
    assert kinds == {FrameType.TOKEN}


@pytest.mark.parametrize(("nodes", "paths"), [(3, [(2, 1)]), (4, both(3, 1))], ids=str)
def test_a_member_gets_a_resting_token_from_one_that_does_not_hear_it(nodes, paths):
    """The token does not take this path, so the ring stays whole."""
    cluster = broken(nodes, *paths)
    assert len(primary(cluster)) == nodes
    for sender in paths[0] * 5:
        cluster[sender].send()
        cluster.settle(within=0.04)
        cluster.advance(0.03)


@pytest.mark.long
def test_members_that_wait_for_the_commit_token_are_not_taken_for_deaf():
    """They had sent their last JOIN before they heard each other. Four nodes fell into two pairs without quorum."""
    for seed in range(12):
        cluster = broken(4, (3, 4), seed=seed)
        assert len(primary(cluster)) == 3
        assert len(cluster[1].view.left) == 1


def test_the_two_ends_of_a_path_do_not_drive_each_other_out():
    """Node 1 fails node 3, whose answer reaches node 2 first."""
    with SimCluster(3, 1) as cluster:
        cluster.settle()
        cluster.network.cut(3, 1)
        one, two = cluster[1].core.engine, cluster[2].core.engine
        cluster.network.drop = lambda *way: way[:2] == (1, 2) and one.gathering.failed and not two.gathering.failed
        view = cluster[2].view
        cluster.run_until(lambda: cluster[2].view is not view, within=3)
        assert cluster[2].view.nodes == (1, 2)


@pytest.mark.parametrize("paths", [[(5, 1)], [(1, 5)], both(1, 5)], ids=str)
@pytest.mark.long(except_every=3)
def test_a_ring_takes_one_of_two_nodes_that_do_not_hear_each_other(paths):
    cluster = broken(5)
    cluster.partition({2, 3, 4})
    cluster.advance(3)
    cluster.heal()
    for path in paths:
        cluster.network.cut(*path)
    cluster.advance(3)
    assert len(primary(cluster)) >= 4
    assert pauses(cluster, 5) == 0


@pytest.mark.long
def test_nodes_that_meet_while_a_path_is_broken_leave_out_one():
    """Those that had failed the other end never agreed with those that had not."""
    for seed in range(30):
        with SimCluster(4, seed) as cluster:
            cluster.settle()
            cluster.partition()
            cluster.advance(2 + seed / 30)
            cluster.heal()
            cluster.network.cut(2, 3)
            cluster.advance(2)
            assert len(primary(cluster)) == 3
            assert pauses(cluster, 2) == 0
