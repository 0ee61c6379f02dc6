"""Nodes return from a cut, and their paths resume one after another, as TCP connections do."""

from itertools import permutations
from random import Random

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.vsync.scenarios.broken_paths import both, named, pauses, primary

STEP_S = 0.01


def keep_their_ring(cluster, members, seconds):
    for _ in range(round(seconds / STEP_S)):
        cluster.advance(STEP_S)
        for node in members:
            view = cluster[node].view
            assert view.primary, (node, cluster.now)
            assert set(view.nodes) >= set(members), (node, cluster.now)


def without(cluster, *away):
    """Cut these nodes off, and return the others when they have their ring."""
    members = [node.id for node in cluster if node.id not in away]
    cluster.settle()
    cluster.partition(members, away)
    cluster.advance(6)
    assert primary(cluster) == members
    return members


def heal_but(cluster, *paths):
    cluster.heal()
    for path in paths:
        cluster.network.cut(*path)


@pytest.mark.parametrize("ways", [slice(2), slice(1), slice(1, 2)], ids=["both", "from", "to"])
@pytest.mark.parametrize(("returning", "unheard"), list(permutations((1, 2, 3), 2)))
@pytest.mark.long(except_every=4)
def test_a_returning_node_pushes_no_member_out(returning, unheard, ways):
    with SimCluster(3, 1) as cluster:
        members = without(cluster, returning)
        heal_but(cluster, *both(returning, unheard)[ways])
        keep_their_ring(cluster, members, 3)
        cluster.heal()
        keep_their_ring(cluster, members, 2)
        assert primary(cluster) == [1, 2, 3]


def test_a_primary_ring_gives_up_no_member_for_a_larger_one():
    paths = *both(5, 1), *both(5, 2)
    with SimCluster(5, 1) as cluster:
        members = without(cluster, 1, 2)
        heal_but(cluster, *paths)
        keep_their_ring(cluster, members, 4)
        assert pauses(cluster, 5) == 0
        assert named(cluster[3]) == sorted(paths)
        cluster.crash(5)
        cluster.run_until(lambda: primary(cluster) == [1, 2, 3, 4], within=3)


@pytest.mark.parametrize("end", ["crash", "leave"])
@pytest.mark.long(except_every=2)
def test_a_node_that_is_kept_out_takes_no_place_when_another_member_ends(end):
    with SimCluster(5, 1) as cluster:
        members = without(cluster, 1)
        heal_but(cluster, *both(1, 2))
        keep_their_ring(cluster, members, 3)
        getattr(cluster[5], end)()
        keep_their_ring(cluster, [2, 3, 4], 4)
        assert primary(cluster) == [2, 3, 4]


def test_members_without_a_majority_make_room_for_those_that_give_one():
    with SimCluster(5, 1) as cluster:
        without(cluster, 1, 2)
        heal_but(cluster, *both(1, 3), *both(2, 3))
        cluster.advance(3)
        cluster.crash(5)
        cluster.run_until(lambda: primary(cluster) == [1, 2, 4], within=3)


@pytest.mark.parametrize("unheard", [2, 3])
def test_a_member_that_restarts_before_it_is_missed_pushes_no_other_out(unheard):
    with SimCluster(3, 1) as cluster:
        cluster.settle()
        cluster.crash(1)
        heal_but(cluster, *both(1, unheard))
        cluster.advance(0.3)
        cluster.restart(1)
        keep_their_ring(cluster, [2, 3], 4)


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, 200, 50))
def test_paths_resume_in_any_order(first):
    """The links have lost their frames, or deliver them late."""
    for seed in range(first, first + 50):
        rng = Random(seed)
        nodes = range(1, rng.choice([3, 3, 4, 5, 5]) + 1)
        away = rng.sample(nodes, rng.randint(1, (len(nodes) - 1) // 2))
        members = [node for node in nodes if node not in away]
        links = [(a, b) for a, b in permutations(nodes, 2) if (a in away) != (b in away)]
        rng.shuffle(links)
        with SimCluster(len(nodes), seed) as cluster:
            cluster.settle()
            if holds := rng.random() < 0.5:
                cluster.network.stand_still(links)
            else:
                heal_but(cluster, *links)
            cluster.advance(2 + 2 * rng.random())
            gap = rng.choice([0.2, 0.6, 1.5, 4]) / len(links)
            while links:
                link = links.pop()
                if holds:
                    cluster.network.go_on([link])
                else:
                    heal_but(cluster, *links)
                keep_their_ring(cluster, members, rng.choice([0, 1, 3]) * rng.random() * gap)
            keep_their_ring(cluster, members, 2.5)
            cluster.settle()
