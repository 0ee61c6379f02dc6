"""Statements of docs/guarantees.md, judged by real clients. The clock of their cluster moves only when told to."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from dlm import Flag, Mode
from dlm.testing.clusters import MemoryCluster

LEASE = 2.0  #: seconds, by default
WAIT = 30  #: real seconds for what needs no simulated time


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as pool:
        yield pool


@pytest.fixture
def cluster(threads, request):
    """It ends before the threads, so that none of them waits for ever."""
    with MemoryCluster(config=getattr(request, "param", "")) as cluster, cluster.frozen():
        yield cluster


@pytest.fixture
def queue(cluster, threads):
    """Ask for the lock x at a node, and return the future of the handle as soon as the request waits."""

    def queue(node, *args, space="default", **options):
        locks = cluster.connect(node, space=space)
        before = len(locks.show("x", fresh=True).waiters)
        job = threads.submit(locks.acquire, "x", *args, **options)
        cluster.wait_for_waiters("x", before + 1, space=space)
        return job

    return queue


@pytest.fixture
def deaf(cluster):
    """The handle of jobs/x at node c. The event loop of its client stands still, so it confirms nothing."""
    with asyncio.Runner() as runner:
        locks = cluster.async_client("c", space="jobs")
        yield runner.run(locks.acquire("x"))
        runner.run(locks.close())


def waits(job):
    return not job.done()


@pytest.mark.parametrize("fault", ["partition", "pause"])
def test_a_holder_is_told_within_its_lease_and_only_then_another_gets_the_lock(cluster, queue, fault):
    old = cluster.connect("c").acquire("x")
    job = queue("a")
    getattr(cluster, fault)("c")
    assert old.valid
    cluster.advance(LEASE - 0.5)
    assert waits(job)
    cluster.advance(0.5)
    assert not old.valid
    assert old.lost.wait(WAIT)
    cluster.advance(0.3)
    new = job.result(WAIT)
    assert new.valid
    assert new.fence > old.fence


def test_fences_rise_over_a_merge(cluster):
    fences = []

    def lock_at(node):
        cluster.settle()
        with cluster.connect(node).lock("x") as held:
            fences.append(held.fence)

    for node, other in ("ab", "bc", "ca"):
        cluster.partition(node)
        lock_at(other)
        cluster.heal()
        lock_at(node)
    assert fences == sorted(set(fences))


def test_a_holder_that_reads_nothing_is_not_valid_when_its_broken_lock_goes_on(cluster, threads, queue, deaf):
    job = queue("a", space="jobs")
    operator = cluster.connect("b", space="jobs")
    breaking = threads.submit(operator.break_lock, "x")
    cluster.wait_until(lambda: not deaf.valid)
    cluster.advance(LEASE - 0.5)
    assert waits(job)
    cluster.advance(0.8)
    assert job.result(WAIT).valid
    assert not deaf.valid
    assert [holder.fence for holder in breaking.result(WAIT)] == [deaf.fence]


@pytest.mark.parametrize(
    ("cluster", "leases"), [("[timing]\nkeep_ms = 0", 1), ("", 2)], indirect=["cluster"], ids=["unkept", "default"]
)
def test_a_node_that_leaves_waits_one_lease_for_a_holder_that_reads_nothing(cluster, queue, deaf, leases):
    """With a keep time, it first waits a lease for the holder to keep its lock."""
    job = queue("a", space="jobs")
    began = cluster.now
    cluster.stop("c")
    assert job.result(WAIT).valid
    assert not deaf.valid
    assert cluster.now - began == pytest.approx(leases * LEASE, abs=0.3)


def test_a_purged_lock_is_not_valid_beside_the_next_one(cluster, threads, queue):
    locks = cluster.connect("c")
    old = locks.acquire("x")
    job = queue("a")
    beside = threads.submit(lambda: (job.result(WAIT).valid, old.valid))
    locks.purge(pid=os.getpid())
    assert beside.result(WAIT) == (True, False)
    assert old.lost.reason == "purged"


def test_the_locks_of_a_client_that_ends_are_free_at_once_unless_they_are_persistent(cluster, queue):
    locks = cluster.connect("c")
    locks.acquire("x")
    locks.acquire("kept", flags=Flag.PERSISTENT)
    job = queue("a")
    began = cluster.now
    locks.close()
    assert job.result(WAIT).valid
    assert cluster.now - began < 0.1
    assert cluster.connect("a").try_lock("kept") is None


def served(jobs):
    """Check that these requests are granted in this order, and release each."""
    for place, job in enumerate(jobs, 1):
        with job.result(WAIT):
            assert all(map(waits, jobs[place:]))


def test_a_reader_does_not_overtake_and_all_nodes_show_one_queue(cluster, queue):
    first = cluster.connect("a").acquire("x", Mode.PR)
    jobs = [queue("c", Mode.EX), queue("a", Mode.PR), queue("b", Mode.EX)]
    for node in cluster.nodes:
        assert [each.node for each in cluster.connect(node).show("x", fresh=True).waiters] == [3, 1, 2]
    first.release()
    served(jobs)


def test_a_conversion_and_the_flags_for_it_overtake(cluster, threads, queue):
    reader = cluster.connect("a").acquire("x", Mode.PR)
    earlier = queue("b")
    for mode, flag in ((Mode.NL, Flag.EXPEDITE), (Mode.PR, Flag.NOORDER), (Mode.PR, Flag.HEADQUE)):
        assert cluster.connect("c").try_lock("x", mode) is None
        cluster.connect("c").acquire("x", mode, flags=flag).release(wait=True)
    reader.convert(Mode.EX)
    assert waits(earlier)
    reader.release()
    served([earlier])


def test_a_request_of_a_node_that_was_left_out_goes_to_the_end(cluster, queue):
    first = cluster.connect("a").acquire("x")
    cut_off, later = queue("c"), queue("b")
    cluster.partition("c")
    cluster.settle()
    cluster.heal()
    cluster.settle()
    cluster.wait_for_waiters("x", 2)
    first.release()
    served([later, cut_off])


def test_when_all_nodes_stop_holders_are_told_and_locks_and_values_are_gone(cluster):
    old = cluster.connect("a").acquire("x")
    keeper = cluster.connect("b").acquire("data", Mode.NL, flags=Flag.PERSISTENT)
    with cluster.connect("a").lock("data") as held:
        held.value = b"written"
    with cluster.connect("c").lock("data") as held:
        assert held.value == b"written"
    for step in (cluster.kill, cluster.restart):
        for node in cluster.nodes:
            step(node)
    assert all(held.lost.wait(WAIT) and not held.valid for held in (old, keeper))
    cluster.settle()
    locks = cluster.connect("b")
    with locks.lock("x") as new, locks.lock("data") as held:
        assert new.fence > old.fence
        assert not held.value
