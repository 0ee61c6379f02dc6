"""Leaving ``with locks:`` takes no lock away from other callers."""

import asyncio
import copy
import gc
import os
import pickle
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dlm
from dlm.client import pickling
from dlm.client.session.owners.surroundings import ENCLOSING
from tests.waiting import until


def unpickled(client):
    return pickle.loads(pickle.dumps(client))


sharing = pytest.mark.parametrize("share", [lambda client: client, copy.copy, copy.deepcopy, unpickled])


@pytest.fixture
def rival(dlm_cluster, monkeypatch):
    monkeypatch.setattr(pickling, "_first_copies", copies := {})
    with closing(dlm.connect()) as locks:
        yield locks
    for client in copies.values():
        if isinstance(client, dlm.Client):
            client.close()


@pytest.fixture
def elsewhere():
    """Call a function in another thread, which is always the same."""
    with ThreadPoolExecutor(1) as pool:
        yield lambda function, *args: pool.submit(function, *args).result(60)


@sharing
def test_leaving_a_block_keeps_the_locks_of_another_block(rival, elsewhere, share):
    original = dlm.Client()
    mine, theirs = share(original), share(original)
    with mine:
        elsewhere(theirs.__enter__)
        held = elsewhere(theirs.acquire, "theirs")
    assert held.valid
    assert rival.try_lock("theirs") is None
    elsewhere(theirs.__exit__, None, None, None)
    assert held.lost.reason == "session_closed"
    assert not mine.closed
    rival.acquire("theirs", timeout=30).release()
    original.close()


@sharing
def test_leaving_a_block_keeps_the_locks_of_a_thread_without_one(rival, elsewhere, share):
    original = dlm.Client()
    mine, theirs = share(original), share(original)
    earlier = elsewhere(theirs.acquire, "earlier")
    with mine:
        later = elsewhere(theirs.acquire, "later")
    assert earlier.valid
    assert later.valid
    theirs.close()
    assert not earlier.valid
    assert mine.closed is (share is not unpickled)  # such a copy belongs to another task


def test_a_block_on_a_busy_client_releases_only_what_it_has_left(rival, elsewhere):
    locks = dlm.Client()
    mine = locks.acquire("mine")
    elsewhere(locks.__enter__)
    left = elsewhere(locks.acquire, "left")
    elsewhere(lambda: locks.acquire("dropped") and None)
    elsewhere(locks.__exit__, None, None, None)
    assert mine.valid
    assert left.lost.reason == "session_closed"
    rival.acquire_all("left", "dropped", timeout=30).release()
    locks.close()


def test_a_block_never_closes_the_client_under_its_caller_or_another_thread(rival, elsewhere):
    with dlm.Client() as locks:
        theirs = elsewhere(locks.acquire, "theirs")
    with locks.lock("outer") as outer:
        with locks:
            left = locks.acquire("left")
        assert rival.try_lock("outer") is None
        assert (outer.valid, theirs.valid, left.lost.reason) == (True, True, "session_closed")
    rival.acquire("left", timeout=30).release()
    locks.close()
    assert theirs.lost.reason == "session_closed"


@pytest.mark.long
def test_a_thousand_borrowing_blocks_leave_the_locks_of_other_threads_alone(rival):
    def borrow(number):
        with unpickled(original) as locks:
            return locks.acquire(f"left/{number}")

    original = dlm.Client()
    theirs = [unpickled(original).acquire(f"theirs/{number}") for number in range(1000)]
    with ThreadPoolExecutor(16) as pool:
        left = list(pool.map(borrow, range(1000)))
    assert all(held.valid for held in theirs)
    assert not any(held.valid for held in left)


def test_unpickled_copies_stay_usable_after_a_block(rival):
    one, other = unpickled(dlm.Client()), unpickled(dlm.Client())
    held = other.acquire("x")
    with one:
        pass
    assert held.valid
    assert other.acquire("y").valid
    assert one.acquire("z").valid


def test_a_borrowing_block_does_not_free_persistent_locks(rival):
    with unpickled(dlm.Client()) as locks:
        requested, converted = locks.acquire("x", flags=dlm.Flag.PERSISTENT), locks.acquire("y", "PR")
        converted.convert("EX", flags=dlm.Flag.PERSISTENT)
    assert (requested.valid, converted.valid) == (True, True)


def test_leaving_a_lockspace_keeps_the_locks_of_another_thread_there(rival, elsewhere):
    with dlm.connect() as locks:
        held = elsewhere(lambda: locks.space("shop").acquire("theirs"))
        with locks.space("shop") as shop:
            left = shop.acquire("left")
        assert held.valid
        assert left.lost.reason == "space_closed"


@sharing
def test_leaving_an_async_block_keeps_the_locks_of_a_task_without_one(rival, share):
    async def main():
        original = dlm.AsyncClient()
        mine, theirs = share(original), share(original)
        held = await asyncio.create_task(theirs.acquire("theirs"))
        async with mine:
            left = await mine.acquire("left")
        assert held.valid
        assert left.lost.reason == "session_closed"
        assert (await theirs.acquire("left", timeout=30)).valid
        await theirs.close()
        assert not held.valid

    asyncio.run(main())


def test_an_async_block_releases_the_locks_of_its_tasks_and_leaves_the_client_open(rival):
    async def main():
        async with dlm.AsyncClient() as locks:
            held = await asyncio.create_task(locks.acquire("x"))
        assert held.lost.reason == "session_closed"
        assert (await locks.acquire("x", timeout=30)).valid
        await locks.close()

    asyncio.run(main())


@pytest.mark.parametrize("reentrant", [False, True])
@pytest.mark.parametrize("cache", [False, True])
def test_the_next_task_of_a_worker_gets_a_lock_that_a_block_has_released(rival, reentrant, cache):
    lock = unpickled(dlm.Client()).lock("x", timeout=30, reentrant=reentrant, cache=cache)
    for _ in range(3):
        with unpickled(dlm.Client()):
            held = lock.acquire()
            assert held.valid
        assert not held.valid
    lock.acquire()
    lock.release()
    rival.acquire("x", timeout=30).release()


def test_a_borrowing_block_releases_permits_terms_groups_and_locks_of_a_lockspace(rival):
    with unpickled(dlm.Client()) as locks:
        left = [locks.semaphore("s", 1).acquire(), locks.election("e").campaign(), locks.acquire_all("x", "y")]
        space = dlm.Lockspace(locks)
        space.lock_wait(dlm.Mode.EX, "z")
        space.lock_wait(dlm.Mode.EX, "persistent", flags=dlm.Flag.PERSISTENT)
    assert [each.valid for each in left] == [False] * 3
    rival.semaphore("s", 1).acquire(timeout=30).release()
    rival.election("e").campaign(timeout=30).resign()
    rival.acquire_all("x", "y", "z", timeout=30).release()
    assert rival.try_lock("persistent") is None
    space.close()


def test_the_block_of_a_copy_never_closes_the_original(rival, elsewhere):
    original = dlm.Client()
    earlier = original.acquire("earlier")
    with copy.copy(original) as twin:
        later, left = elsewhere(original.acquire, "later"), twin.acquire("left")
    assert (earlier.valid, later.valid, left.valid) == (True, True, False)
    original.close()


def test_the_async_block_of_a_copy_never_closes_the_original(rival):
    async def main():
        original = dlm.AsyncClient()
        earlier = await original.acquire("earlier")
        async with copy.copy(original) as twin:
            left = await twin.acquire("left")
        assert (earlier.valid, left.valid) == (True, False)
        await original.close()

    asyncio.run(main())


def test_a_new_thread_is_not_taken_for_one_that_has_exited(rival):
    def in_new_thread(function, *args):
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(function, *args).result(60)

    def pass_through():
        with locks:
            pass

    locks = dlm.Client()
    held = in_new_thread(locks.acquire, "x")
    for _ in range(20):  # the system reuses the ids of threads
        in_new_thread(pass_through)
        assert held.valid
    locks.close()


def test_a_new_task_is_not_taken_for_one_that_has_finished(rival):
    async def main():
        async def pass_through():
            async with locks:
                pass

        locks = dlm.AsyncClient()
        held = await asyncio.create_task(locks.acquire("x"))
        for _ in range(100):  # the interpreter reuses the addresses of tasks
            await asyncio.create_task(pass_through())
            assert held.valid
        await locks.close()

    asyncio.run(main())


def test_a_task_with_its_own_block_keeps_its_locks_after_the_block_that_started_it(rival):
    async def main():
        async def work():
            async with locks:
                acquired.set_result(await locks.acquire("x"))
                await may_finish.wait()

        original, acquired, may_finish = dlm.AsyncClient(), asyncio.Future(), asyncio.Event()
        async with copy.copy(original) as locks:
            task = asyncio.create_task(work())
            held = await acquired
        assert held.valid
        may_finish.set()
        await task
        assert held.lost.reason == "session_closed"
        await original.close()

    asyncio.run(main())


def test_a_task_that_is_within_a_lock_keeps_it_after_the_block_that_started_it(rival):
    async def main():
        async def work():
            async with locks.lock("theirs") as held:
                has_lock.set()
                await may_finish.wait()
                return held.valid

        has_lock, may_finish = asyncio.Event(), asyncio.Event()
        async with dlm.AsyncClient() as locks:
            task = asyncio.create_task(work())
            await has_lock.wait()
        may_finish.set()
        assert await task

    asyncio.run(main())


def test_interleaved_generators_end_their_own_blocks(rival):
    def rows(name):
        with unpickled(dlm.Client()) as locks:
            yield locks.acquire(name)

    first, second = rows("first"), rows("second")
    held = [next(first), next(second)]
    first.close()
    assert [each.valid for each in held] == [False, True]
    second.close()
    assert not held[1].valid


def test_blocks_that_end_in_another_thread_do_not_pile_up(rival, elsewhere):
    locks = unpickled(dlm.Client())
    for _ in range(100):
        elsewhere(locks.__enter__)
        locks.__exit__(None, None, None)
    assert len(elsewhere(ENCLOSING.get)) == 1


def resources():
    """Return the threads and descriptors of this process, which include both ends of each session."""
    return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))


def is_at_most(before):
    return all(now <= then for now, then in zip(resources(), before, strict=True))


counts = pytest.mark.parametrize(
    "count", [100, pytest.param(10_000, marks=[pytest.mark.long, pytest.mark.timeout(900)])]
)


@counts
@pytest.mark.dlm(nodes=1)
@pytest.mark.long
def test_blocks_with_new_clients_leave_nothing_behind(rival, count):
    def use(number):
        with dlm.Client() as locks, locks.lock("x", timeout=30):
            if number % 2:
                locks.acquire("left", timeout=30)
            return weakref.ref(locks._connection)

    rival.acquire("x").release()  # starts the threads that a process has once
    before = resources()
    connections = [use(number) for number in range(count)]
    until(lambda: is_at_most(before), "the end of all sessions")
    until(lambda: gc.collect() + 1 and not any(each() for each in connections), "the release of the memory")


@counts
@pytest.mark.dlm(nodes=1)
def test_async_blocks_with_new_clients_leave_nothing_behind(rival, count):
    async def use(number):
        async with dlm.AsyncClient() as locks, locks.lock("x", timeout=30):
            if number % 2:
                await locks.acquire("left", timeout=30)
            return weakref.ref(locks._connection)

    async def main():
        await asyncio.to_thread(int)
        before = resources()
        connections = [await use(number) for number in range(count)]
        await asyncio.to_thread(until, lambda: is_at_most(before), "the end of all sessions")
        await asyncio.to_thread(
            until, lambda: gc.collect() + 1 and not any(each() for each in connections), "the memory"
        )

    asyncio.run(main())
