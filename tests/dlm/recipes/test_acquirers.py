"""A release too many, or one after a failed ``acquire``, never frees the lock of another caller."""

import asyncio
import contextlib
import copy
import gc
import inspect
import pickle
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from unittest import mock

import pytest

import dlm
from dlm.recipes.acquirers import Acquirers
from tests.in_loop import in_loop

ROUNDS = range(5)
KINDS = {
    "lock": lambda client, name: client.lock(name),
    "reentrant": lambda client, name: client.lock(name, reentrant=True),
    "all": lambda client, name: client.all(name, f"{name}/2"),
}
each_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


@pytest.fixture
def locks(cluster):
    with cluster.connect() as client:
        yield client


@pytest.fixture
def other():
    """Return a function that makes a call in a job of another thread."""
    with ThreadPoolExecutor(1) as pool:
        yield lambda *call: pool.submit(*call).result(30)


def in_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    thread.join()


def release_twice(lock, other):
    for _ in ROUNDS:
        lock.acquire()
        lock.release()
        held = other(lock.acquire)
        with pytest.raises(dlm.NotHeld):
            lock.release()
        assert held.valid
        other(lock.release)
        assert held.released


@each_kind
def test_a_second_release_spares_the_next_holder(locks, name, other, kind):
    release_twice(kind(locks, name), other)


@pytest.mark.parametrize("how", [(), (copy_context().run,)], ids=["plain", "with a context"])
def test_a_second_release_in_one_job_spares_the_next_holder(locks, name, other, how):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(*how, release_twice, locks.lock(name), other).result()


def test_a_second_release_in_one_job_of_anyio_spares_the_next_holder(locks, name, other):
    anyio = pytest.importorskip("anyio")
    lock = locks.lock(name)

    async def main():
        await anyio.to_thread.run_sync(release_twice, lock, other)
        held = other(lock.acquire)
        await anyio.to_thread.run_sync(lock.release)
        assert held.released

    anyio.run(main)


def test_a_second_release_in_a_greenlet_spares_the_next_holder(locks, name, other):
    greenlet, lock = pytest.importorskip("greenlet").greenlet, locks.lock(name)
    greenlet(release_twice).switch(lock, other)
    held = other(lock.acquire)
    greenlet(lock.release).switch()
    assert held.released


def pass_through(lock):
    with lock:
        pass


def release_after_a_block(new_lock, other):
    for blocks_of_others in ROUNDS:
        lock = new_lock()
        for _ in ROUNDS:  # the first block precedes the object's first ``acquire``
            pass_through(lock)
            for _ in range(blocks_of_others):
                other(pass_through, lock)
            held = other(lock.acquire)
            with pytest.raises(dlm.NotHeld):
                lock.release()
            assert held.valid
            other(lock.release)


@each_kind
def test_a_release_after_a_block_spares_the_next_holder(locks, name, other, kind):
    release_after_a_block(lambda: kind(locks, name), other)


@each_kind
def test_a_release_after_a_block_in_one_job_spares_the_next_holder(locks, name, other, kind):
    with ThreadPoolExecutor(1) as pool:
        for _ in range(2):
            pool.submit(release_after_a_block, lambda: kind(locks, name), other).result()


def test_a_release_after_a_block_in_one_job_of_anyio_spares_the_next_holder(locks, name, other):
    anyio = pytest.importorskip("anyio")

    async def main():
        for _ in range(2):
            await anyio.to_thread.run_sync(release_after_a_block, lambda: locks.lock(name), other)

    anyio.run(main)


def test_a_release_after_a_failed_block_spares_the_holder(locks, name, other):
    for _ in ROUNDS:
        lock = locks.lock(name, timeout=0)
        with locks.lock(name), pytest.raises((dlm.LockTimeout, dlm.Deadlock)):
            pass_through(lock)
        with other(lock.acquire, True, 30) as held:
            with pytest.raises(dlm.NotHeld):
                lock.release()
            assert held.valid


def test_the_block_of_an_earlier_job_does_not_count(locks, name, other):
    for _ in ROUNDS:
        lock = locks.lock(name)
        other(pass_through, lock)
        held = lock.acquire()
        other(lock.release)
        assert held.released


def test_a_failed_job_needs_no_garbage_collection(locks, name):
    def job(_):
        locks.lock(name).acquire().release()
        raise ZeroDivisionError

    argument = threading.Event()
    reference = weakref.ref(argument)
    gc.disable()
    try:
        with ThreadPoolExecutor(1) as pool:
            assert isinstance(pool.submit(job, argument).exception(), ZeroDivisionError)
        del argument
        assert reference() is None
    finally:
        gc.enable()


def test_a_failure_counts_although_the_caller_has_acquired_another_lock_since(locks, name, other):
    lock, second = locks.lock(name), locks.lock(f"{name}/second")
    with other(lock.acquire) as held:
        for _ in ROUNDS:
            assert lock.acquire(blocking=False) is None
            second.acquire().release()
            with pytest.raises(dlm.NotHeld, match="handle"):
                lock.release()
        assert held.valid


def test_a_thread_that_never_acquires_releases_for_another(locks, name):
    lock = locks.lock(name)
    for _ in ROUNDS:
        in_thread(lock.acquire)
        lock.release()
    assert not lock.locked()


@pytest.mark.parametrize("with_context", [False, True])
def test_the_jobs_of_a_pool_release_for_each_other(locks, name, with_context):
    lock = locks.lock(name)
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        for pools in [(one, two), (two, one), (one, one)] * len(ROUNDS):
            held, _ = (
                pool.submit(*[copy_context().run] * with_context, call).result()
                for pool, call in zip(pools, (lock.acquire, lock.release), strict=True)
            )
            assert held.released


def test_a_copy_knows_who_has_acquired_and_a_pickled_object_does_not(locks, name, other):
    lock = locks.lock(name)
    twin = copy.copy(lock)
    lock.acquire().release()
    with other(lock.acquire), pytest.raises(dlm.NotHeld):
        twin.release()
    unconnected = dlm.Client().lock(name)
    unconnected._add_acquirer()
    assert pickle.loads(pickle.dumps(unconnected))._acquirers is None


async def directly(call):
    return await call


def under_wait_for(call):
    return asyncio.wait_for(call, 30)


each_way = pytest.mark.parametrize("way", [directly, under_wait_for, asyncio.create_task])


@contextlib.asynccontextmanager
async def held_by_another_task(lock, way):
    held, may_release = asyncio.Future(), asyncio.Event()

    async def hold():
        held.set_result(await way(lock.acquire()))
        await may_release.wait()
        assert held.result().valid
        await lock.release()
        assert held.result().released

    task = asyncio.create_task(hold())
    await held
    try:
        yield
    finally:
        may_release.set()
        await task


@each_kind
@each_way
@in_loop
async def test_a_second_release_of_a_task_spares_the_next_holder(cluster, name, kind, way):
    async with cluster.async_client() as client:
        lock = kind(client, name)
        for _ in ROUNDS:
            held = await way(lock.acquire())
            await lock.release()
            assert held.released
            async with held_by_another_task(lock, way):
                with pytest.raises(dlm.NotHeld):
                    await lock.release()


@each_kind
@in_loop
async def test_a_release_after_the_block_of_a_task_spares_the_next_holder(cluster, name, kind):
    async def pass_through(lock):
        async with lock:
            pass

    async with cluster.async_client() as client:
        for blocks_of_others in ROUNDS:
            await pass_through(lock := kind(client, name))
            for _ in range(blocks_of_others):
                await asyncio.create_task(pass_through(lock))
            async with held_by_another_task(lock, asyncio.create_task):
                with pytest.raises(dlm.NotHeld):
                    await lock.release()


@each_kind
@pytest.mark.parametrize("seconds", [0, 0.002], ids=["before it starts", "while it waits"])
@in_loop
async def test_a_release_after_wait_for_has_timed_out_spares_the_holder(cluster, name, kind, seconds):
    async def request():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(lock.acquire(), seconds)
        with pytest.raises(dlm.NotHeld):
            await lock.release()

    async with cluster.async_client() as client:
        lock = kind(client, name)
        async with held_by_another_task(lock, under_wait_for):
            for _ in ROUNDS:
                await asyncio.create_task(request())
                await request()


@pytest.mark.parametrize("reentrant", [False, True])
@in_loop
async def test_each_reader_under_wait_for_releases_its_own_lock(cluster, name, reentrant):
    async with cluster.async_client() as client:
        lock = client.lock(name, "PR", reentrant=reentrant)
        async with held_by_another_task(lock, under_wait_for):
            for _ in ROUNDS:
                held = await under_wait_for(lock.acquire())
                await lock.release()
                assert held.released


@in_loop
async def test_a_task_that_never_acquires_releases_for_another(cluster, name):
    async def acquire():
        return await under_wait_for(lock.acquire())

    async with cluster.async_client() as client:
        lock = client.lock(name)
        for _ in ROUNDS:
            held = await asyncio.create_task(acquire())
            await lock.release()
            assert held.released


@in_loop
async def test_a_task_releases_what_it_has_acquired_in_a_thread(locks, name):
    lock = locks.lock(name)
    for _ in ROUNDS:
        held = await asyncio.to_thread(lock.acquire)
        lock.release()
        assert held.released


def test_the_async_acquire_is_a_coroutine_function():
    lock = dlm.AsyncClient().lock("x")
    assert inspect.iscoroutinefunction(lock.acquire)
    assert inspect.iscoroutinefunction(mock.create_autospec(dlm.AsyncLock, instance=True).acquire)


def test_callers_that_are_gone_are_forgotten():
    acquirers, kept = Acquirers(), []
    for number in range(1000):
        kept.append(threading.Event())
        acquirers.add(kept[-1])
        if number % 10 == 9:
            del kept[1:]
            kept.append(bytearray(number))  # so that the addresses vary
    gc.collect()
    assert kept[0] in acquirers
    assert threading.Event() not in acquirers
    assert len(acquirers._known) < 100
