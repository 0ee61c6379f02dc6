"""A task is cancelled at every await, before and after what it waits for has come: nothing stays locked."""

import asyncio
import itertools
import types

import pytest

import dlm
from tests.dlm.client.session.scenarios.hosts import LONG_S, kinds_of_hosts
from tests.in_loop import in_loop

kind = kinds_of_hosts(remote=True)


async def block(locks):
    async with locks.lock("x", cancel_on_lost=True) as held:
        await held.convert(dlm.Mode.PR)


async def acquire_and_release(locks):
    held = await locks.acquire("x")
    await held.release(wait=True)


async def lock_object(locks):
    lock = locks.lock("x")
    await lock.acquire(timeout=LONG_S)
    await lock.release()


async def reentrant(locks):
    lock = locks.lock("x", reentrant=True)
    async with lock, lock:
        await lock.locked()


async def multi_lock(locks):
    async with locks.all("x", "y"):
        pass


async def semaphore(locks):
    async with locks.semaphore("x", 1):
        pass


async def election(locks):
    candidate = locks.election("x")
    async for _ in candidate:
        await candidate.resign()


async def counter(locks):
    async with locks.counter("x") as number:
        await number.add()
        await number.add(1 << 70)  # under the lock


async def barrier(locks):
    async with locks.barrier("x", 1):
        pass


@types.coroutine
def cancelled_at(coroutine, number, late, cancels):
    """Run a coroutine. Cancel its task at its ``number``-th wait; ``late``: when that wait is over."""
    task, error = asyncio.current_task(), None
    for count in itertools.count(1):
        try:
            future = coroutine.send(None) if error is None else coroutine.throw(error)
        except StopIteration:
            return
        if count == number and late:
            future.add_done_callback(lambda _: cancels.append(task.cancel()))
        elif count == number:
            cancels.append(task.cancel())
        try:
            error = yield future
        except asyncio.CancelledError as cancel:
            error = cancel


async def awaited(work):
    await work


@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize(
    "work", [block, acquire_and_release, lock_object, reentrant, multi_lock, semaphore, election, counter, barrier]
)
@in_loop
@pytest.mark.long(except_every=3)
async def test_22_a_cancellation_at_every_await(host, work, late):
    for number in itertools.count(1):
        locks, cancels = dlm.AsyncClient(host.address()), []  # connecting is cancelled as well
        task = asyncio.create_task(awaited(cancelled_at(work(locks), number, late, cancels)))
        await asyncio.wait([task])
        async with locks:
            while any(
                not one.pinned
                for info in await locks.ls("x")
                for one in (*(info.holders or ()), *(info.waiters or ()))
            ):
                await asyncio.sleep(0.002)
            await work(locks)
        if not cancels:
            break
        assert task.cancelled()
    assert task.result() is None
    assert number > 2
