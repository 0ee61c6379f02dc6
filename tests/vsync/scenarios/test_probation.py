"""When a node that has broken the ring returns."""

import pytest

from tests.lab.ring.simulator.options import LinkOptions
from tests.vsync.scenarios.broken_paths import pauses, primary
from tests.vsync.scenarios.sick_nodes import (
    flap,
    isolate,
    kill,
    running,
    sick,
    stayed_together,
    total,
    until_primary,
)

ALL = [1, 2, 3]


def on_probation():
    cluster = running(3)
    flap(cluster, 3, times=2)
    assert primary(cluster) == [1, 2]
    return cluster


@pytest.mark.long
def test_the_probation_begins_with_the_second_failure_and_grows():
    cluster = running(3)
    flap(cluster, 3)
    assert primary(cluster) == ALL
    for failures, seconds in ((2, 8), (3, 32)):
        flap(cluster, 3)
        for node in cluster:
            row = sick(node)[3]
            assert (row["symptom"], row["failures"]) == ("silent", failures)
            assert seconds - 2.5 < row["probation_us"] / 1e6 < seconds
        assert pauses(cluster, seconds - 2.5) == 0
        until_primary(cluster, ALL, 2)
        assert not any(sick(node) for node in cluster)


def test_failures_are_forgotten():
    cluster = running(3)
    flap(cluster, 3)
    cluster.advance(65)
    flap(cluster, 3)
    assert primary(cluster) == ALL


def test_a_node_that_keeps_flapping_stays_out():
    cluster = on_probation()
    view = cluster[1].view.id
    flap(cluster, 3, times=6)
    assert cluster[1].view.id == view


def test_an_operator_ends_the_probation_at_all_members():
    cluster = on_probation()
    core = cluster[2].core
    cluster[2]._do(lambda now: (core.fire(now), core.end_probation(3), core.fire(now)))
    until_primary(cluster, ALL, 0.6)


@pytest.mark.parametrize("failure", [kill, isolate, lambda cluster, node: cluster[node].leave()])
def test_a_ring_that_needs_the_node_for_its_majority_admits_it_immediately(failure):
    cluster = on_probation()
    failure(cluster, 2)
    until_primary(cluster, [1, 3], 1.2)
    assert all(view.primary for view in cluster[1].recorder.views)


def test_a_crash_loop_leads_to_probation():
    cluster = running(3)
    for _ in range(4):
        assert primary(cluster) == ALL
        kill(cluster, 3)
        cluster.advance(0.5)
        cluster[3].start()
        cluster.advance(1)
    assert sick(cluster[1])[3]["symptom"] == "crashes"
    until_primary(cluster, ALL, 8)


def restart_in_recovery(cluster, victim, witness):
    """The victim crashes just before a view would be installed. No connection tells the others."""
    cluster.run_until(lambda: cluster[witness].state == "recovery", 1)
    cluster[victim].crash()
    cluster[victim].start()
    cluster.run_until(lambda: cluster[witness].state == "gather", 1)


def test_a_node_that_restarts_faster_than_the_view_changes_is_left_out():
    for nodes, victim, former in ((3, 1, ()), (3, 3, ()), (5, 2, ()), (3, 3, (1, 3))):
        cluster = running(nodes, former=former)
        healthy = [node.id for node in cluster if node.id != victim]
        cluster[victim].crash()
        cluster[victim].start()
        restart_in_recovery(cluster, victim, healthy[-1])
        until_primary(cluster, healthy, 0.1)
        assert sick(cluster[healthy[-1]])[victim]["symptom"] == "crashes"
        until_primary(cluster, sorted([*healthy, victim]), 2)
        assert stayed_together(cluster, healthy)


def test_rapid_planned_restarts_neither_stall_the_ring_nor_lead_to_probation():
    cluster = running(3, links=LinkOptions(delay_low=2500, delay_high=5000))
    for _ in range(60):
        cluster[3].leave()
        cluster.run_until(lambda: not cluster[3].up, 5)
        cluster.advance(0.002)
        cluster[3].start()
        cluster.advance(0.02)
        engine = cluster[1].core.engine
        assert cluster[1].clock() - engine.roll.renewed_at < engine.timing.token
    assert total(cluster, "probations") == 0
    until_primary(cluster, ALL, 2)


def test_a_node_that_keeps_restarting_is_admitted_if_the_majority_needs_it():
    cluster = running(3)
    kill(cluster, 2)
    until_primary(cluster, [1, 3], 1)
    cluster[3].crash()
    cluster[3].start()
    restart_in_recovery(cluster, 3, 1)
    until_primary(cluster, [1, 3], 0.1)
    assert all(view.primary for view in cluster[1].recorder.views)


def test_a_node_that_keeps_restarting_is_admitted_if_a_member_has_died_unnoticed():
    cluster = running(3)
    cluster[2].crash()
    for _ in range(2):
        cluster[3].crash()
        cluster[3].start()
        cluster.advance(0.1)
    until_primary(cluster, [1, 3], 3)
    assert all(view.primary for view in cluster[1].recorder.views if not view.transitional)


def test_a_process_that_was_left_out_gets_no_points_for_the_planned_restarts_of_another_node():
    """JOINs go on naming its predecessors. It was left out for each of them, at the cost of a view and a point."""
    cluster = running(3, votes=(3, 1, 1), links=LinkOptions(delay_low=1000, delay_high=4000))
    for node in (2, 2, 3, 2, 3, 2, 3, 3, *[2] * 10):
        cluster[node].leave()
        cluster.run_until(lambda: not any(each.up and each.leaving for each in cluster), 5)
        cluster.advance(0.002)
        cluster[node].start()
        cluster.advance(0.01)
    assert total(cluster, "probations") == 0
    until_primary(cluster, ALL, 3)


def test_planned_restarts_lead_to_no_probation_even_if_the_goodbyes_are_late():
    cluster = running(3)
    for _ in range(6):
        cluster.network.stand_still([(3, 1)])
        cluster[3].leave()
        until_primary(cluster, [1, 2], 1.2)
        cluster.go_on()
        cluster.run_until(lambda: not cluster[3].up, 5)
        cluster.advance(0.1)
        cluster[3].start()
        until_primary(cluster, ALL, 0.5)
    assert total(cluster, "probations") == 0


def test_a_rebuilt_host_does_not_inherit_the_probation():
    cluster = on_probation()
    kill(cluster, 3)
    cluster[3].lose_disk()
    cluster[3].start()
    until_primary(cluster, ALL, 1)


def test_hosts_that_all_fail_in_turn_get_no_probation():
    cluster = running(3)
    for turn in range(12):
        flap(cluster, 1 + turn % 3)
    assert total(cluster, "probations") == 0


def test_a_node_behind_a_port_that_drops_large_packets_breaks_the_ring_only_once():
    cluster = running(3)
    for other in (1, 2):
        cluster.network.limit(other, 3, 600)
        cluster.network.limit(3, other, 600)
    cluster[1].send(size=1000)
    until_primary(cluster, [1, 2], 1.2)
    view = cluster[1].view.id
    cluster.advance(10)
    assert (cluster[1].view.id, sick(cluster[1])[3]["symptom"]) == (view, "deaf")
    cluster.heal()
    until_primary(cluster, ALL, 1.5)


def test_the_restart_of_a_member_does_not_end_the_probation_of_another_node():
    cluster = running(5)
    flap(cluster, 5, times=2)
    cluster[1].leave()
    cluster.advance(1)
    cluster[1].start()
    until_primary(cluster, [1, 2, 3, 4], 0.5)
    assert pauses(cluster, 3) == 0


def test_a_node_returns_if_no_link_is_fast_enough_for_the_calls():
    cluster = running(3, links=LinkOptions(104_000, 106_000))
    isolate(cluster, 3)
    until_primary(cluster, [1, 2], 8)
    cluster.heal()
    until_primary(cluster, ALL, 10)


def test_a_node_returns_although_only_one_member_has_seen_it_fail():
    cluster = on_probation()
    cluster[2].pause()
    until_primary(cluster, [1, 3], 1.2)
    cluster[2].resume()
    until_primary(cluster, ALL, 2)


@pytest.mark.parametrize(("flapping", "other"), [(4, 5), (1, 2), (5, 1)])
@pytest.mark.long(except_every=3)
def test_a_node_on_probation_does_not_return_with_the_other_node_of_its_ring(flapping, other):
    cluster = running(5)
    healthy = sorted({1, 2, 3, 4, 5} - {flapping, other})
    flap(cluster, flapping)
    cluster.partition(healthy, (flapping, other))
    cluster.advance(3.5)
    cluster.heal()
    cluster.advance(2)
    assert primary(cluster) == sorted([*healthy, other])
    assert sick(cluster[3])[flapping]["failures"] == 2
    until_primary(cluster, [1, 2, 3, 4, 5], 7)
    assert stayed_together(cluster, healthy)


def test_one_outage_does_not_shorten_the_budget_of_a_node_that_returns():
    cluster = running(3)
    flap(cluster, 3)
    view = cluster[1].view.id
    for _ in range(4):  # it catches up on a slow CPU
        cluster[3].pause()
        cluster.advance(0.5)
        cluster[3].resume()
        cluster.advance(0.2)
    assert (primary(cluster), cluster[1].view.id) == (ALL, view)
