"""Each member writes to its disk before it passes the commit token on, so a lap takes as long as all the writes."""

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.vsync.scenarios.sick_nodes import running


def after_a_death(nodes, write_ms):
    cluster = SimCluster(nodes)
    for node in cluster:
        node.start()
    cluster.settle()
    for node in cluster:
        node.write_time = 1000 * write_ms
    cluster.crash(nodes)
    for node in range(1, nodes):
        cluster[node].peer_gone(nodes)
    return cluster


@pytest.mark.parametrize(("nodes", "write_ms"), [(3, 100), (9, 50), pytest.param(16, 50, marks=pytest.mark.long)])
@pytest.mark.long(except_every=2)
def test_more_members_get_more_time(nodes, write_ms):
    cluster = after_a_death(nodes, write_ms)
    cluster.settle(within=2)
    assert cluster[1].view.primary


@pytest.mark.parametrize("write_ms", [100, 150])
def test_another_attempt_of_the_same_members_gets_more_time(write_ms):
    cluster = after_a_death(6, write_ms)
    cluster.settle(within=4)
    assert cluster[1].view.nodes == (1, 2, 3, 4, 5)


def test_the_next_view_change_begins_with_the_usual_time():
    cluster = after_a_death(6, 100)
    cluster.settle(within=8)
    assert all(node.core.engine.lap_time() == node.config.timing.consensus for node in cluster if node.up)


@pytest.mark.parametrize(("nodes", "write_ms"), [(3, 150), (3, 250), (5, 220)])
@pytest.mark.parametrize("restarted", [1, 2, 3])
@pytest.mark.long(except_every=4)
def test_a_restart_fails_no_node_if_all_disks_are_equally_slow(nodes, write_ms, restarted):
    cluster = running(nodes)
    for node in cluster:
        node.write_time = 1000 * write_ms
    cluster[restarted].leave()
    cluster.advance(6)
    cluster[restarted].start()
    cluster.advance(6)
    assert [len(view.nodes) for view in cluster[1 + restarted % 3].recorder.views if not view.transitional] == [
        nodes - 1,
        nodes,
    ]
