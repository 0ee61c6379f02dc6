"""The verbs that take the name of a lock also take that of a recipe."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.testing.clusters import ClusterError, DaemonCluster, MemoryCluster

DAEMONS = pytest.param(DaemonCluster, marks=[pytest.mark.long, pytest.mark.live, pytest.mark.timing])


@pytest.fixture(params=[MemoryCluster, DAEMONS])
def kind(request):
    return request.param


@pytest.mark.parametrize(("name", "space"), [("gpus", "default"), (b"gpus", "farm")])
def test_a_semaphore_is_known_by_its_name(kind, name, space):
    with ThreadPoolExecutor() as threads, kind() as cluster:
        here, there = (cluster.connect(node, space=space).semaphore("gpus", 2) for node in "bc")
        permits = [here.acquire(), there.acquire()]
        with pytest.raises(ClusterError, match="did not reach 1"):
            cluster.wait_for_waiters(name, space=space, timeout=0)
        waiters = [threads.submit(each.acquire) for each in (here, there)]
        cluster.wait_for_waiters(name, 2, space=space)
        with pytest.raises(ClusterError, match="did not reach 3"):  # the first waiter has a request for each permit
            cluster.wait_for_waiters(name, 3, space=space, timeout=0)
        assert {one.fence for one in cluster.break_lock(name, space=space)} == {each.fence for each in permits}
        assert [each.lost.reason for each in permits] == ["broken", "broken"]
        assert [waiter.result(30).valid for waiter in waiters] == [True, True]


def test_an_election_is_known_by_its_name(kind):
    with ThreadPoolExecutor() as threads, kind() as cluster:
        term = cluster.connect("b").election("janitor").campaign()
        with pytest.raises(ClusterError, match="did not reach 1"):
            cluster.wait_for_waiters("janitor", timeout=0)
        standby = threads.submit(cluster.connect("c").election("janitor").campaign)
        cluster.wait_for_waiters("janitor")
        assert [one.fence for one in cluster.break_lock("janitor")] == [term.fence]
        assert not term.valid
        assert standby.result(30).valid
        assert cluster.connect("c").election("janitor").leader().fence == standby.result().fence > term.fence


@pytest.mark.parametrize("by", ["cluster", "client"])
def test_the_cluster_and_the_client_break_alike(by):
    with MemoryCluster(1) as cluster:
        locks = cluster.connect()
        break_lock = cluster.break_lock if by == "cluster" else cluster.connect().break_lock
        held, term = locks.acquire("x"), locks.election("x").campaign()
        with pytest.raises(dlm.InvalidRequest) as refusal:
            break_lock("x")
        assert (refusal.value.code, held.valid, term.valid) == ("ambiguous", True, True)
        assert [one.fence for one in break_lock("x", fence=held.fence)] == [held.fence]
        assert (held.valid, term.valid) == (False, True)
        assert [one.fence for one in break_lock("x")] == [term.fence]
        assert not term.valid


def test_a_counter_is_known_by_its_name():
    with ThreadPoolExecutor() as threads, MemoryCluster(1) as cluster:
        locks = cluster.connect()
        locks.counter("x").add()
        held = locks.acquire("x/counter")
        addition = threads.submit(cluster.connect().counter("x").add)
        cluster.wait_for_waiters("x")
        assert [one.fence for one in cluster.break_lock("x")] == [held.fence]
        assert addition.result(30) == 2
