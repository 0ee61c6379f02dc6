"""``with locks:`` ends each handle that it owns like that handle's own block. Each test runs for both clients."""

import asyncio
import gc
import inspect
import itertools
import types
from contextlib import AsyncExitStack, closing, contextmanager, nullcontext, suppress

import pytest

import dlm
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import SUSPENDED
from tests.waiting import until

pytestmark = pytest.mark.dlm(nodes=1)

KINDS = {
    "lock": lambda locks: locks.acquire("x"),
    "cached": lambda locks: locks.acquire("x", cache=True),
    "reentrant": lambda locks: locks.lock("x", reentrant=True).acquire(),
    "multi-lock": lambda locks: locks.acquire_all("x", "y"),
    "permit": lambda locks: locks.semaphore("x", 1).acquire(),
    "term": lambda locks: locks.election("x").campaign(),
}
every_kind = pytest.mark.parametrize("take", KINDS.values(), ids=KINDS)
stored_or_dropped = pytest.mark.parametrize("is_stored", [True, False], ids=["stored", "dropped"])


@pytest.fixture
def rival(dlm_cluster):
    with closing(dlm.connect()) as locks:
        yield locks


@pytest.fixture(params=[dlm.Client, dlm.AsyncClient])
def play(request, rival):
    """Run a coroutine function with a client. The calls of ``dlm.Client`` simply block the event loop."""

    async def main(story, options):
        locks = request.param(**options)
        try:
            await story(locks)
        finally:
            await done(locks.close())

    return lambda story, **options: asyncio.run(main(story, options))


async def done(result):
    return await result if inspect.iscoroutine(result) else result


def block(locks):
    if isinstance(locks, dlm.AsyncClient):
        return locks
    stack = AsyncExitStack()
    stack.enter_context(locks)
    return stack


async def soon(condition, what):
    await asyncio.to_thread(until, condition, what)


@contextmanager
def suspension():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Record, "check", lambda _: SUSPENDED)
        yield


def drop(handles):
    """A term is part of a cycle. A reentrant lock keeps its handle."""
    handles.clear()
    gc.collect()


def memberships(locks):
    return [group for shared in locks._connection.session.shared.values() for group in shared.memberships]


@every_kind
@stored_or_dropped
def test_stopped_work_raises_and_leaves_nothing_behind(play, rival, take, is_stored):
    async def work(locks):
        async with block(locks):
            handles = [await done(take(locks))]
            with suspension():
                assert not handles[0].valid
            if not is_stored:
                drop(handles)
                await asyncio.sleep(0)

    async def story(locks):
        with pytest.raises(dlm.LockLost):
            await work(locks)
        await soon(lambda: not memberships(locks), "the end of the membership")
        await asyncio.to_thread(lambda: take(rival).release())

    play(story)


@every_kind
@stored_or_dropped
def test_finished_work_leaves_nothing_behind(play, rival, take, is_stored):
    async def story(locks):
        async with block(locks):
            handles = [await done(take(locks))]
            if not is_stored:
                drop(handles)
        assert [held.released for held in handles] == [True] * is_stored
        assert not locks._connection.session.registered
        assert not locks._connection.block_records
        assert not locks._connection.driver().owner().holds
        await soon(lambda: not memberships(locks), "the end of the membership")
        assert rival.election("x").leader() is None
        await asyncio.to_thread(lambda: take(rival).release())

    play(story)


def test_work_that_has_waited_for_its_lock_counts_as_finished(play):
    async def story(locks):
        async with block(locks):
            held = await done(locks.acquire("x"))
            with suspension():
                assert not held.valid
            assert await done(held.wait_valid(30))
        assert held.released

    play(story)


@stored_or_dropped
def test_a_loss_that_nobody_has_seen_raises_and_the_other_locks_are_released(play, rival, is_stored):
    async def work(locks):
        async with block(locks):
            handles = [await done(locks.acquire(name)) for name in "xyz"]
            if not is_stored:
                drop(handles)
            await asyncio.to_thread(rival.break_lock, "y")

    async def story(locks):
        with pytest.raises(dlm.LockLost) as caught:
            await work(locks)
        assert (caught.value.name, caught.value.reason) == (b"y", "broken")
        await asyncio.to_thread(rival.acquire_all, "x", "y", "z", timeout=30)

    play(story)


def test_a_job_reports_its_stopped_work_only_once(play):
    def job(held):
        with suspension():
            assert not held.valid

    async def story(locks):
        async with block(locks):
            with pytest.raises(dlm.LockLost):
                await done(locks.once_per("job", 3600, job))
            assert await done(locks.once_per("job", 3600, lambda held: None))

    play(story)


@stored_or_dropped
@pytest.mark.parametrize("fails", [False, True])
def test_the_value_block_is_written_unless_the_block_raises(play, rival, fails, is_stored):
    async def story(locks):
        reader = rival.acquire("x", "NL")
        with pytest.raises(KeyError) if fails else nullcontext():
            async with block(locks):
                handles = [await done(locks.acquire("x"))]
                handles[0].value = b"new"
                if not is_stored:
                    drop(handles)
                if fails:
                    raise KeyError
        await asyncio.to_thread(reader.convert, "PR", 30)
        assert (reader.value_valid, reader.value) == ((False, b"") if fails else (True, b"new"))

    play(story)


def test_closing_the_client_in_its_block_is_no_failure(play):
    async def story(locks):
        async with block(locks):
            held = await done(locks.acquire("x"))
            await done(locks.close())
        assert held.lost.reason == "session_closed"

    play(story)


def test_a_block_keeps_no_dropped_handle_alive(play, rival):
    async def story(locks):
        async with block(locks):
            await done(locks.election("x").campaign())
            gc.collect()
            await soon(lambda: not memberships(locks), "the end of the membership")
            await asyncio.to_thread(rival.election("x").campaign, 30)

    play(story, dropped="release")


def test_a_task_that_still_works_learns_of_the_release_and_publishes_nothing(rival):
    async def work(locks, has_lock):
        held = await locks.acquire("x")
        held.value = b"half"
        async with held.cancel_on_lost():
            has_lock.set()
            await asyncio.Event().wait()

    async def main():
        async with dlm.AsyncClient() as locks:
            task = asyncio.create_task(work(locks, has_lock := asyncio.Event()))
            await has_lock.wait()
        with pytest.raises(dlm.LockLost):
            await asyncio.wait_for(task, 30)
        await asyncio.to_thread(reader.convert, "PR", 30)
        await locks.close()

    reader = rival.acquire("x", "NL")
    asyncio.run(main())
    assert not reader.value_valid


@pytest.mark.parametrize(
    ("take", "last_step"),
    [
        (KINDS["term"], "dlm.recipes.former_release.Announcer._announce"),
        (lambda locks: locks.acquire("x", keep=True), "dlm.client.session.handle.LockHandle._keep_now"),
        (lambda locks: locks.acquire_all("x", keep=True), "dlm.client.session.handle.LockHandle._keep_now"),
    ],
)
def test_a_block_does_not_own_what_a_call_has_yet_to_return(rival, monkeypatch, take, last_step):
    async def stall(*_):
        is_granted.set()
        await may_return.wait()

    async def main():
        async with dlm.AsyncClient() as locks:
            task = asyncio.create_task(take(locks))
            await is_granted.wait()
        may_return.set()
        assert (await task).valid
        await locks.close()

    is_granted, may_return = asyncio.Event(), asyncio.Event()
    monkeypatch.setattr(last_step, stall)
    monkeypatch.setattr("dlm.recipes.election._is_published", lambda held: False)  # as beside a node of 0.7.0
    asyncio.run(main())


@types.coroutine
def cancelled_at(step, coroutine):
    """Run a coroutine, and cancel its task when it has paused so often."""
    resume, argument = coroutine.send, None
    for number in itertools.count():
        try:
            awaited = resume(argument)
        except StopIteration:
            return
        if number == step:
            asyncio.current_task().cancel()
        try:
            resume, argument = coroutine.send, (yield awaited)
        except asyncio.CancelledError as error:
            resume, argument = coroutine.throw, error


@stored_or_dropped
def test_nested_blocks_that_are_cancelled_at_any_step_leave_nothing_behind(rival, is_stored):
    async def work(locks, keep):
        async with locks:
            keep(await locks.acquire("a"))
            keep(await locks.election("b").campaign())
            async with locks:
                keep(await locks.acquire_all("c", "d"))
                keep(await locks.semaphore("e", 1).acquire())
                keep(await locks.election("f").campaign())

    async def is_cancelled_at(step, locks, handles):
        with suppress(asyncio.CancelledError):
            await cancelled_at(step, work(locks, handles.append if is_stored else id))
        return asyncio.current_task().cancelling()

    async def main():
        locks = await dlm.AsyncClient().open()
        for step in itertools.count():
            is_cancelled = await asyncio.create_task(is_cancelled_at(step, locks, handles := []))
            assert all(held.released for held in handles)
            assert not locks._connection.session.registered
            assert not locks._connection.block_records
            await soon(lambda: not memberships(locks), "the end of the memberships")
            await asyncio.to_thread(lambda: rival.acquire_all(*names, timeout=30).release())
            if not is_cancelled:
                await locks.close()
                return step

    names = "a", "b/leader", "c", "d", "e/permits/0", "f/leader"
    assert asyncio.run(main()) >= 5


def test_the_end_of_a_block_looks_only_at_its_own_locks(play, monkeypatch):
    looks, ends_with_block = [], Record.ends_with_block
    monkeypatch.setattr(Record, "ends_with_block", lambda self: looks.append(self) or ends_with_block(self))

    async def request(locks, number):
        async with block(locks):
            await done(locks.acquire(f"order/{number}"))
            inside.append(number)
            await may_end.wait()

    async def story(locks):
        tasks = [asyncio.create_task(request(locks, number)) for number in range(count)]
        await soon(lambda: len(inside) == count, "all locks")
        looks.clear()
        may_end.set()
        await asyncio.gather(*tasks)
        assert count <= len(looks) <= 2 * count
        assert not locks._connection.session.registered

    count, inside, may_end = 50, [], asyncio.Event()
    play(story)


def test_a_long_block_does_not_collect_released_locks(play):
    async def story(locks):
        async with block(locks):
            for number in range(100):
                held = await done(locks.acquire(f"order/{number}"))
                await done(held.release())
            (listed,) = locks._connection.block_records.values()
            assert len(listed) < 25

    play(story)
