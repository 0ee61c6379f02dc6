"""What the simulator has found, one test each."""

from __future__ import annotations

from dataclasses import replace

import pytest

from vsync.testing import Options, SimCluster, run
from vsync.testing.simulator.options import LinkOptions, scaled

pytestmark = pytest.mark.long

NEVER = 10**15  #: an interval for an operator who draws no command

#: The run that showed it first (nodes stop and go on while the network is cut again and again), in full: it does
#: not depend on how options are drawn.
STORM = Options(
    seed=32,
    nodes=5,
    chaos=1_500_000,
    timing=scaled(0.5),
    links=LinkOptions(delay_low=125, delay_high=500, duplicate=0.1, reorder_delay=750),
    drift_ppm=10_000,
    fault_interval=75_000,
    partition=2,
    pause=2,
    fast_restart=0.0,
    start_spread=100_000,
    send_interval=100_000,
    big=0.02,
)


def test_nodes_that_gave_each_other_up_do_not_ring_alone_for_ever() -> None:
    """Each had failed all others, formed a ring of one, heard a JOIN, failed again: thousands of rings a second."""
    for seed in range(30, 38):
        result = run(replace(STORM, seed=seed))
        assert result.violation is None, f"seed {seed}: {result.violation}"
        assert result.views < 100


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


def test_conversations_end_with_the_traffic() -> None:
    """A false alarm: those that answer themselves, up to sixty times, had something under way for longer than
    E26 allows, where a turn of the ring takes long (seed 256843615 with 7 nodes).
    """
    slow = Options(
        nodes=7,
        chaos=600_000,
        fault_interval=60_000_000,
        timing=scaled(0.1),
        links=LinkOptions(delay_low=1_000, delay_high=9_000),
        start_spread=20_000,
        send_interval=10_000,
        chat=1.0,
    )
    for seed in range(1, 6):
        result = run(replace(slow, seed=seed))
        assert result.violation is None, f"seed {seed}: {result.violation}"


def test_the_rules_know_a_node_list_that_was_stored_just_before_a_crash() -> None:
    """The next view takes the settings of an edited file, and only its nodes show that it follows that list."""
    options = Options(
        seed=87245118, nodes=1, chaos=2_000_000, timing=replace(scaled(0.1), linger=4500), drift_ppm=100,
        links=LinkOptions(delay_high=4000, duplicate=0.01, reorder=0.1, reorder_delay=3000), fault_interval=40_000,
        crash=2, one_way=4, pause=1, herd=2, frozen=0.5, fast_restart=0.0, send_interval=6666, big=0.1, safe=0.5,
        votes=(1,), group_interval=6666, settings_interval=30_000, key_store_interval=12_500,
    )  # fmt: skip
    assert run(options).violation is None
