"""Nodes that return from a pause wait for the other members, but only for one token timeout."""

import pytest

from tests.vsync.scenarios.sick_nodes import kill, running, total, until_primary


def pause(cluster, *nodes):
    for node in nodes:
        cluster[node].pause()


def resume(cluster, *nodes):
    for node in nodes:
        cluster[node].resume()


def check_that_no_node_is_evicted(cluster):
    until_primary(cluster, list(cluster.nodes), 1.2)
    cluster.advance(1.5)
    views = [view for node in cluster for view in node.recorder.views if view.primary and not view.transitional]
    assert {view.nodes for view in views} <= {tuple(cluster.nodes)}


def test_the_joins_that_were_sent_during_the_stall_fail_no_node():
    cluster = running(3)
    pause(cluster, 2, 3)
    cluster.advance(5)
    resume(cluster, 2, 3)
    check_that_no_node_is_evicted(cluster)


def test_the_grades_that_were_given_during_the_stall_fail_no_node():
    cluster = running(5)
    pause(cluster, 1, 2, 3)
    cluster.advance(1.5)
    for node in (1, 2, 3):
        resume(cluster, node)
        cluster.advance(0.1)
    check_that_no_node_is_evicted(cluster)


def test_the_majority_waits_for_a_node_whose_connections_are_slow_to_resume():
    cluster = running(3)
    pause(cluster, 1, 2)
    cluster.partition({1, 2})
    cluster.advance(5)
    resume(cluster, 1, 2)
    cluster.advance(0.8)
    cluster.heal()
    check_that_no_node_is_evicted(cluster)


@pytest.mark.long
def test_a_majority_that_returns_just_as_the_others_give_up_is_not_split():
    for milliseconds in range(2180, 2420, 20):
        cluster = running(5)
        pause(cluster, 1, 2, 3)
        cluster.advance(milliseconds / 1000)
        resume(cluster, 1)
        cluster.advance(0.04)
        resume(cluster, 2, 3)
        check_that_no_node_is_evicted(cluster)


def test_a_node_that_has_given_up_is_not_failed_by_one_that_still_waits():
    """Node 4 fails the paused nodes. Node 5 learns of that only when they have returned."""
    cluster = running(5)
    pause(cluster, 1, 2, 3)
    cluster.advance(2.1)
    cluster.network.stand_still([(4, 5), (5, 4)])
    cluster[5].core.engine.roll.progress_at += 180_000  # as if it had had the token last
    cluster.run_until(lambda: cluster[4].core.engine.gathering.failed, 0.5)
    resume(cluster, 1, 2, 3)
    cluster.advance(0.06)
    cluster.go_on()
    check_that_no_node_is_evicted(cluster)


@pytest.mark.parametrize("seconds", [1.5, 5])
def test_a_host_that_died_during_the_stall_delays_the_majority_by_one_token_timeout(seconds):
    cluster = running(3)
    pause(cluster, 1, 2)
    cluster[3].crash()
    cluster.advance(seconds)
    resume(cluster, 1, 2)
    until_primary(cluster, [1, 2], 1.1)


def test_a_majority_that_is_paused_again_and_again_excludes_a_dead_host():
    cluster = running(3)
    cluster[3].crash()
    for _ in range(5):
        pause(cluster, 1, 2)
        cluster.advance(0.7)
        resume(cluster, 1, 2)
        cluster.advance(0.4)
    until_primary(cluster, [1, 2], 0.1)


def test_a_second_pause_does_not_use_up_the_wait():
    cluster = running(3)
    cluster.partition({1, 2})
    for _ in range(2):
        pause(cluster, 1, 2)
        cluster.advance(3)
        resume(cluster, 1, 2)
        cluster.advance(0.3)
    cluster.heal()
    check_that_no_node_is_evicted(cluster)


def test_a_second_stall_at_the_end_of_the_merge_evicts_no_node():
    """The token that installs the ring is read after the stall, just before the JOINs of the node that gave up."""
    cluster = running(3)
    pause(cluster, 2, 3)
    cluster.advance(3)
    resume(cluster, 2, 3)
    cluster.run_until(lambda: len(cluster[1].core.engine.ring.members) == 3, 1)
    pause(cluster, 2, 3)
    cluster.advance(3)
    resume(cluster, 2, 3)
    check_that_no_node_is_evicted(cluster)


def test_the_majority_does_not_wait_for_a_daemon_whose_port_refuses_connections():
    cluster = running(3)
    pause(cluster, 1, 2)
    kill(cluster, 3)
    cluster.advance(5)
    resume(cluster, 1, 2)
    until_primary(cluster, [1, 2], 0.1)


def test_a_node_that_was_paused_alone_does_not_wait():
    cluster = running(3)
    pause(cluster, 3)
    until_primary(cluster, [1, 2], 1.1)
    cluster.advance(3)
    resume(cluster, 3)
    until_primary(cluster, [1, 2, 3], 0.9)


def test_a_pause_in_the_middle_of_a_step_is_noticed():
    cluster = running(3)
    engine = cluster[1].core.engine
    engine.flush_due = True
    engine.flush(engine.now + 1_000_000)
    assert total(cluster, "process_pauses") == 1
