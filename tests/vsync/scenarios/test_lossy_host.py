"""Without the roll call, a host that loses packets goes, and not the healthy node that it happens to miss."""

from itertools import permutations

import pytest

from tests.vsync.scenarios.broken_paths import both, broken, pauses, primary

pytestmark = pytest.mark.sampled(3)


def report(cluster, host, heavily):
    for node in cluster:
        node.host_loses_packets(host, heavily)


def misses(lossy, healthy, reported, heavily=False):
    """The path between the two stands still, and the token is lost."""
    cluster = broken(4, policy="last_man_standing")
    report(cluster, reported, heavily)
    for path in both(lossy, healthy):
        cluster.network.cut(*path)
    cluster.advance(1.7)
    return cluster


def test_without_a_report_the_higher_id_goes():
    assert primary(misses(2, 3, 0)) == [1, 2, 4]


@pytest.mark.parametrize("heavily", [False, True])
@pytest.mark.parametrize(("lossy", "healthy"), [p for p in permutations(range(1, 5), 2) if (p[0] - p[1]) % 2])
def test_the_lossy_host_goes_within_a_lease(lossy, healthy, heavily):
    assert primary(misses(lossy, healthy, lossy, heavily)) == sorted({1, 2, 3, 4} - {lossy})


def test_heavy_loss_keeps_it_out_until_it_has_ended():
    cluster = misses(2, 3, 2, heavily=True)
    cluster.heal()
    view = cluster[1].view.id
    cluster.advance(10)
    assert cluster[1].view.id == view
    report(cluster, 0, False)
    cluster.advance(6)
    assert primary(cluster) == [1, 2, 3, 4]


def test_it_stays_if_the_quorum_needs_it():
    cluster = broken(3, policy="last_man_standing")
    report(cluster, 2, True)
    cluster[3].crash()
    cluster.advance(1.7)
    assert primary(cluster) == [1, 2]


def test_a_newcomer_without_a_vote_does_not_take_its_place():
    cluster = broken(3, policy="last_man_standing")
    report(cluster, 3, True)
    cluster[2].crash()
    cluster[2].lose_disk()
    cluster.advance(2)
    cluster[2].start()
    report(cluster, 3, True)
    cluster.advance(2)
    assert primary(cluster) == [1, 2, 3]


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_an_idle_ring_outlasts_a_fifth_of_lost_datagrams(seed):
    cluster = broken(4, seed=seed, policy="last_man_standing")
    cluster.network.lose(3, 0.2)
    assert pauses(cluster, 60) == 0
