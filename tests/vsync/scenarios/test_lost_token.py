"""A lost token is found soon if a member waits for it, and a slow ring is not taken for a lossy one."""

from dataclasses import replace

import pytest

from tests.vsync.scenarios.broken_paths import WITHOUT_ROLL_CALL, broken, pauses
from vsync.types.timing import Timing

SOON_S = Timing().token_retransmit / 4e6


def lose_a_token(cluster, source, target):
    """Return when the next token on this path is lost."""
    counters = cluster[source].core.engine.counters
    before = counters["orf_token_tx"]
    cluster.network.cut(source, target)
    cluster.run_until(lambda: counters["orf_token_tx"] > before, 1)
    cluster.heal()


def late(cluster):
    return sum(node.core.engine.counters["token_late"] for node in cluster)


@pytest.mark.parametrize("sender", [1, 2, 3])
@pytest.mark.parametrize("path", [(1, 2), (2, 3), (3, 1)])
def test_a_message_does_not_wait_for_the_timer_of_an_idle_ring(path, sender):
    cluster = broken(3)
    lose_a_token(cluster, *path)
    cluster[sender].send(b"soon")
    assert pauses(cluster, SOON_S) == 0
    assert all(node.delivered[-1:] == [(sender, b"soon")] for node in cluster)


def test_a_safe_message_does_not_wait_for_it_either():
    cluster = broken(3)
    cluster[1].send(b"safe", safe=True)
    lose_a_token(cluster, 2, 3)
    cluster.advance(SOON_S)
    assert all(node.delivered[-1:] == [(1, b"safe")] for node in cluster)


def test_an_idle_ring_asks_for_nothing():
    cluster = broken(5)
    before = late(cluster)
    cluster.advance(5)
    assert late(cluster) == before


def test_a_slow_ring_learns_its_pace():
    cluster = broken(5)
    cluster.network.options = replace(cluster.network.options, delay_low=10_000, delay_high=12_000)
    for node in cluster:
        node.send(chat=1000)
    cluster.advance(2)
    before, delivered = late(cluster), len(cluster[1].delivered)
    cluster.advance(3)
    assert late(cluster) == before
    assert len(cluster[1].delivered) > delivered + 100


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.long(except_every=3)
def test_an_idle_ring_outlasts_a_fifth_of_lost_datagrams(seed):
    cluster = broken(4, seed=seed, policy=WITHOUT_ROLL_CALL)
    cluster.network.lose(3, 0.2)
    assert pauses(cluster, 60) == 0
