"""``max_hold`` for permits, lock objects, ``synchronized`` and ``once_per``."""

import contextlib
import pickle
from contextlib import closing

import pytest

import dlm
from dlm.testing.clusters import MemoryCluster
from tests.in_loop import in_loop
from tests.waiting import until

LIMIT_S = 100  #: only the cluster's clock reaches it
LONG_S = 30
YEAR = 366 * 86_400


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster(2) as cluster:
        yield cluster


@pytest.fixture
def locks(cluster):
    with closing(cluster.connect("a")) as client:
        yield client


@pytest.fixture
def rival(cluster):
    with closing(cluster.connect("b")) as client:
        yield client


def hang(cluster, held, share=1.1):
    """Stay in a block until the node has freed the lock, and the holder knows it."""
    cluster.advance(share * LIMIT_S)
    return held.lost.wait(LONG_S)


@contextlib.contextmanager
def expires():
    with pytest.raises(dlm.LockLost) as caught:
        yield
    assert caught.value.reason == "max_hold"


def test_a_permit_passes_on_when_its_limit_expires(cluster, locks, rival, name):
    semaphore, others = locks.semaphore(name, 1, max_hold=LIMIT_S), rival.semaphore(name, 1)
    with expires(), semaphore as permit:
        cluster.advance(0.9 * LIMIT_S)
        assert permit.valid
        assert others.try_acquire() is None
        hang(cluster, permit, 0.2)
        assert permit.lost.reason == "max_hold"
        with others.acquire(LONG_S) as successor:
            assert successor.fence > permit.fence
            assert successor.remaining_hold is None
            with pytest.raises(dlm.InvalidRequest):  # the number of permits is still recorded
                rival.semaphore(name, 2).acquire(LONG_S)
    until(lambda: not rival.holders(f"{name}/permits", fresh=True), "the release of the gate")


def test_the_wait_for_a_permit_does_not_count(cluster, locks, rival, name, in_thread):
    with rival.semaphore(name, 2), rival.semaphore(name, 2):
        waiter = in_thread(locks.semaphore(name, 2, max_hold=LIMIT_S).acquire)
        until(lambda: rival.contenders(f"{name}/permits", fresh=True), "the wait")
        cluster.advance(1.1 * LIMIT_S)
    with waiter.outcome() as permit:
        assert LIMIT_S / 2 < permit.remaining_hold <= LIMIT_S


def test_a_lock_object_limits_each_acquisition(cluster, locks, name):
    lock = pickle.loads(pickle.dumps(locks.lock(name, max_hold=LIMIT_S)))
    for _ in range(2):
        with lock:
            cluster.advance(0.6 * LIMIT_S)
    hang(cluster, lock.acquire())
    with expires():
        lock.release()


def test_the_outermost_hold_of_a_reentrant_lock_counts(cluster, locks, name):
    limited, unlimited = (locks.lock(name, reentrant=True, max_hold=each) for each in (LIMIT_S, None))
    with unlimited, limited as held:
        assert held.remaining_hold is None
    with expires(), limited:
        cluster.advance(0.6 * LIMIT_S)
        with limited, unlimited as held:
            hang(cluster, held, 0.6)
            assert held.lost.reason == "max_hold"
        with expires():
            unlimited.acquire()
    assert limited.count == 0


def test_a_synchronized_call_that_outlasts_its_limit_loses_the_lock(cluster, locks, rival, name):
    taken = []

    @locks.synchronized(name, held_as="held", max_hold=LIMIT_S)
    def work(held):
        hang(cluster, held)
        taken.append(rival.acquire(name, timeout=LONG_S))

    with expires():
        work()
    assert taken[0].valid


@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("is_freed", [False, True])
@pytest.mark.long(except_every=3)
def test_a_job_that_outlasts_its_limit_is_not_recorded(cluster, locks, rival, name, at_most_once, is_freed):
    def job(held):
        if is_freed:
            hang(cluster, held)
        else:  # the handle expires first, and the job does not look
            held._record.hold_until = held._session.clock_us() - 1

    with expires():
        locks.once_per(name, YEAR, job, at_most_once=at_most_once, max_hold=LIMIT_S)
    assert rival.once_per(name, YEAR, id, max_hold=LIMIT_S) is not at_most_once
    assert not locks.once_per(name, YEAR, id)


@pytest.mark.long
def test_the_record_of_a_job_that_took_over_survives_the_hung_run(cluster, locks, rival, name):
    took_over = []

    def job(held):
        hang(cluster, held)
        took_over.append(rival.once_per(name, YEAR, id, timeout=LONG_S))

    with expires():
        locks.once_per(name, YEAR, job, max_hold=LIMIT_S)
    assert took_over == [True]
    assert not locks.once_per(name, YEAR, id)


@in_loop
@pytest.mark.long
async def test_the_recipes_of_an_async_client_have_the_same_limits(cluster, rival, name):
    async def work(held):
        await hang(cluster, held)

    async with cluster.async_client("a") as locks:
        reentrant = locks.lock(name, reentrant=True, max_hold=LIMIT_S)
        with expires():
            async with reentrant, locks.lock(name, reentrant=True) as held:
                await work(held)
        for block in (locks.lock(name, max_hold=LIMIT_S), locks.semaphore(name, 1, max_hold=LIMIT_S)):
            with expires():
                async with block as held:
                    await work(held)
        with expires():
            await locks.synchronized(name, held_as="held", max_hold=LIMIT_S)(work)()
        with expires():
            await locks.once_per(name, YEAR, work, max_hold=LIMIT_S)
    assert rival.once_per(name, YEAR, id)


def test_an_invalid_limit_is_refused_immediately(locks, name):
    with pytest.raises(ValueError, match="max_hold"):
        locks.semaphore(name, 1, max_hold=0)
    with pytest.raises(ValueError, match="max_hold"):
        locks.synchronized(name, max_hold=-1)
    with pytest.raises(TypeError, match="max_hold"):
        locks.once_per(name, YEAR, pytest.fail, max_hold="1m")
