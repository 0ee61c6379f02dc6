"""The roll call fails the node that holds up the ring, in time, and no other."""

from itertools import permutations

import pytest

from tests.lab.ring.frame_faults import TYPE_AT
from tests.vsync.scenarios.broken_paths import both, primary
from tests.vsync.scenarios.sick_nodes import isolate, kill, running, stayed_together, total, until_primary
from vsync.ring.roll_call.state import RollCall
from vsync.ring.roll_call.time_budget import Evidence
from vsync.ring.roll_call.times import pace_of
from vsync.types.presets import CALM
from vsync.types.settings import QuorumConfig
from vsync.types.timing import Timing
from vsync.wire.call_frame import Grade
from vsync.wire.frames import FrameType

FAST = Timing(token=250_000, token_retransmit=80_000, hold=60_000)


def pause(cluster, node, seconds):
    cluster[node].pause()
    cluster.advance(seconds)
    cluster[node].resume()


def test_a_healthy_ring_sends_no_calls_even_through_planned_restarts():
    cluster = running(5)
    for node in cluster:
        node.send(b"x", chat=20)
        cluster.advance(1)
        node.leave()
        cluster.advance(1)
        node.start()
        cluster.settle()
        assert total(cluster, "roll_calls_tx") == 0


def test_the_calls_end_when_the_failed_node_stays_away():
    cluster = running(3)
    isolate(cluster, 3)
    cluster.advance(5)
    before = total(cluster, "roll_calls_tx")
    cluster.advance(5)
    assert total(cluster, "roll_calls_tx") == before > 0


def test_a_ring_with_a_member_of_the_last_release_has_the_roll_call():
    cluster = running(3, former={2})
    isolate(cluster, 3)
    until_primary(cluster, [1, 2], 1.1)
    assert total(cluster, "roll_calls_tx") > 0


@pytest.mark.parametrize("seed", range(1, 6))
def test_one_pause_of_800_ms_changes_no_view(seed):
    cluster = running(3, seed)
    pause(cluster, 1 + seed % 3, 0.8)
    cluster.advance(3)
    assert not any(node.recorder.views for node in cluster)


@pytest.mark.parametrize("seed", range(1, 4))
def test_with_calm_timers_one_pause_of_two_seconds_changes_no_view(seed):
    cluster = running(3, seed, Timing(token=1000 * CALM.token_ms, lease=1000 * CALM.lease_ms))
    pause(cluster, 1 + seed % 3, 2)
    cluster.advance(6)
    assert not any(node.recorder.views for node in cluster)


def test_short_pauses_add_up():
    cluster = running(3)
    for _ in range(6):
        pause(cluster, 1, 0.7)
        cluster.advance(0.7)
    assert (2, 3) in [view.nodes for view in cluster[2].recorder.views]


@pytest.mark.long
def test_hosts_that_all_pause_in_turn_stay_together():
    cluster = running(3)
    for turn in range(30):
        pause(cluster, 1 + turn % 3, 0.6)
        cluster.advance(0.3)
    assert stayed_together(cluster, [1, 2, 3])


@pytest.mark.long
def test_a_lossy_host_with_the_lowest_id_displaces_no_healthy_one():
    for seed in range(1, 4):
        cluster = running(5, seed, FAST)
        cluster.network.lose(1, 0.3)
        cluster.advance(5)
        assert stayed_together(cluster, [2, 3, 4, 5])


def test_three_hosts_that_fall_silent_one_after_another_fit_into_a_lease():
    cluster = running(7)
    watcher = cluster[7].core.engine
    lease_began = watcher.lease_basis
    for node in (1, 2, 3):
        cluster[node].pause()
        cluster.run_until(lambda: any(len(n.core.engine.gathering.failed) == node for n in cluster), 1.1)  # noqa: B023
    until_primary(cluster, [4, 5, 6, 7], 0.1)
    assert cluster[7].clock() - lease_began < watcher.timing.lease


def test_a_short_pause_during_the_exclusion_of_another_host_is_waited_for():
    cluster = running(5)
    isolate(cluster, 5)
    cluster.run_until(lambda: any(node.core.engine.gathering.failed for node in cluster), 1.1)
    pause(cluster, next(node.id for node in cluster if node.state == "operational"), 0.35)
    until_primary(cluster, [1, 2, 3, 4], 0.1)


def test_an_outage_of_the_network_fails_nobody_although_one_node_resumes_later():
    for seed in range(1, 6):
        cluster = running(3, seed)
        cluster.stand_still()
        cluster.advance(1.5)
        cluster.network.go_on(permutations({1, 2, 3} - {1 + seed % 3}, 2))
        cluster.advance(0.45)
        cluster.go_on()
        cluster.advance(2)
        assert stayed_together(cluster, [1, 2, 3])
        assert primary(cluster) == [1, 2, 3]


def test_a_minority_installs_its_view_soon_after_its_lease():
    cluster = running(5)
    cluster.partition({1, 2}, {3, 4, 5})
    cluster.advance(2.5)
    assert [node.view.nodes for node in cluster] == [(1, 2)] * 2 + [(3, 4, 5)] * 3


def test_the_half_with_the_tie_breaker_does_not_wait_for_a_majority():
    cluster = running(4, quorum=QuorumConfig(auto_tie_breaker=True))
    cluster.partition({1, 3}, {2, 4})
    until_primary(cluster, [1, 3], 1.1)


def test_votes_are_counted_instead_of_nodes():
    cluster = running(3, votes=(1, 1, 3))
    isolate(cluster, 3)
    until_primary(cluster, [3], 1.1)


def test_of_the_two_ends_of_a_broken_path_only_the_higher_id_is_failed():
    cluster = running(4)
    for path in both(2, 3):
        cluster.network.cut(*path)
    until_primary(cluster, [1, 2, 4], 1.1)


def test_a_newcomer_is_failed_if_the_view_change_is_stuck_and_no_call_shows_why():
    cluster = running(3)
    kill(cluster, 2)
    cluster.advance(1)
    cluster.network.drop = lambda source, target, frame: source == 2 and frame[TYPE_AT] == FrameType.COMMIT
    cluster[2].start()
    cluster.run_until(lambda: cluster[1].state == "commit", 1)
    until_primary(cluster, [1, 3], 1.1)


def test_a_path_that_nobody_has_measured_does_not_count_as_working():
    """Node 1 is dead. Node 2 wakes from a pause, and reads that node 3 reaches neither of them."""
    silent = Grade(10, 34, 7)
    roll, nodes = RollCall(weights={1: 2, 2: 2, 3: 2}), {1, 2, 3}
    assert (
        not Evidence(roll, pace_of(Timing()), nodes, nodes, {2: {}, 3: {1: silent, 2: silent}}).verdict().suspects
    )


def test_a_short_pause_at_the_deadline_of_another_host_is_waited_for():
    for seed in range(1, 4):
        cluster = running(5, seed)
        isolate(cluster, 5)
        cluster.run_until(lambda: total(cluster, "roll_calls_tx"), 1)  # noqa: B023
        cluster.advance(0.42)
        pause(cluster, 3, 0.38)
        until_primary(cluster, [1, 2, 3, 4], 0.1)


def test_a_node_that_starts_replaces_a_member_that_has_just_fallen_silent():
    cluster = running(3)
    kill(cluster, 3)
    cluster.advance(1)
    isolate(cluster, 2)
    cluster.advance(0.6)
    cluster[3].start()
    until_primary(cluster, [1, 3], 0.7)


def test_gather_decides_if_no_path_carries_a_call():
    cluster = running(3)
    cluster.network.drop = lambda source, target, frame: frame[TYPE_AT] == FrameType.CALL
    isolate(cluster, 3)
    until_primary(cluster, [1, 2], 1.5)
    cluster.advance(3)
    cluster.heal()
    until_primary(cluster, [1, 2, 3], 2)


def test_after_a_long_outage_the_first_majority_waits_a_moment_for_the_others():
    for late in (1, 2, 3):
        cluster = running(3, late)
        cluster.partition()
        cluster.advance(3)
        isolate(cluster, late)
        cluster.advance(0.2)
        cluster.heal()
        until_primary(cluster, [1, 2, 3], 1)
        views = [view for node in cluster for view in node.recorder.views if not view.transitional]
        assert {view.nodes for view in views if view.primary} == {(1, 2, 3)}


def test_a_node_that_was_cut_off_alone_does_not_wait_for_a_process_that_has_ended():
    cluster = running(5, timing=FAST)
    isolate(cluster, 1)
    cluster.advance(2.5)
    kill(cluster, 5)
    cluster.advance(0.5)
    cluster.heal()
    cluster.run_until(lambda: cluster[2].state != "operational", 1)
    until_primary(cluster, [1, 2, 3, 4], 0.15)
