"""Both kinds of cluster have disks, and can lose power."""

from functools import partial

import pytest

import dlm
import vsync
from dlm.testing.clusters import ClusterError, DaemonCluster, MemoryCluster
from tests.live.facts import add, run_job
from tests.timers import CALM_TABLE

DAEMONS = pytest.param(
    partial(DaemonCluster, config=CALM_TABLE), id="DaemonCluster", marks=[pytest.mark.long, pytest.mark.live]
)


@pytest.mark.parametrize("kind", [MemoryCluster, DAEMONS])
def test_a_majority_continues_with_the_facts_but_without_the_locks(kind):
    with kind() as cluster:
        locks = cluster.connect("a")
        held = locks.acquire("x")
        cluster.connect("a", space="private").close()
        assert (run_job(locks), add(locks)) == (True, 1)
        cluster.pause("c")
        cluster.settle()
        assert add(locks) == 2

        cluster.cut_power()
        assert not held.valid
        for node in "bc":
            cluster.restart(node)
        cluster.settle()

        locks = cluster.connect("c")
        assert (run_job(locks), add(locks)) == (False, 3)
        assert "private" in [space.name for space in locks.spaces()]
        assert locks.try_lock("x").fence > held.fence


@pytest.mark.parametrize("kind", [MemoryCluster, DAEMONS])
def test_a_majority_continues_with_a_replicated_state(kind):
    content = {"small": 1, "in a block": bytes(100_000)}
    with kind() as cluster:
        cluster.pause("c")
        cluster.settle()
        with vsync.connect(cluster.url("a")) as client, vsync.ReplicatedDict(client, "d") as shared:
            for key, value in content.items():
                shared[key] = value
        cluster.cut_power()
        for node in "bc":
            cluster.restart(node)
        cluster.settle()
        with vsync.connect(cluster.url("c")) as client, vsync.ReplicatedDict(client, "d") as shared:
            assert shared.copy() == content


def test_a_single_node_keeps_its_facts():
    with MemoryCluster(1) as cluster:
        locks = cluster.connect()
        assert (run_job(locks), add(locks)) == (True, 1)
        cluster.cut_power()
        with pytest.raises(ClusterError, match="all nodes are down"):
            cluster.cut_power()
        cluster.restart("a")
        cluster.settle()
        assert (run_job(locks), add(locks)) == (False, 2)


def test_an_unfinished_write_is_lost(monkeypatch):
    with MemoryCluster() as cluster:
        locks = cluster.connect()
        with locks.counter("ids") as counter:
            assert counter.add() == 1
            with monkeypatch.context() as slow_disks:
                slow_disks.setattr("vsync.testing.virtual_node._SYNC_US", 5_000_000)
                with cluster.frozen(), pytest.raises(dlm.LockLost):
                    counter.add(timeout=0)
                cluster.cut_power()
        for node in cluster.nodes:
            cluster.restart(node)
        cluster.settle()
        assert add(locks) == 2
