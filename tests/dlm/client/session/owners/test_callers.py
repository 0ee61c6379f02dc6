"""The two rules: who may re-enter a lock, and which acquisition a release ends."""

import asyncio
import contextlib
import gc
import logging
import threading
import weakref
from contextvars import Context, copy_context

import pytest

import dlm
from dlm.client.session import with_blocks
from dlm.client.session.owners.callers import Caller
from dlm.recipes.lock_object import LockObject
from dlm.recipes.reentrant import ReentrantBase, _Hold
from tests.dlm.client.session.owners.ways import (
    BRIEF_S,
    LONG_S,
    by_acquire,
    by_exit_stack,
    by_with,
    in_own_thread,
    use,
)
from tests.mutation import fails_with, reverted
from tests.waiting import until

both_kinds = pytest.mark.parametrize("reentrant", [False, True])
FAILURES = (AssertionError, pytest.fail.Exception, dlm.DLMError)
UNKNOWN_ENTRY = reverted(with_blocks.pop_entry, "expected[0] if expected", "None if expected")


def with_async_client(three, main):
    async def run():
        async with dlm.AsyncClient(three.nodes["a"]) as client:
            await main(client)

    asyncio.run(run())


def outcomes_of_two_tasks(lock):
    """Let two tasks hold a lock of a blocking client across an ``await``."""

    async def request():
        with lock:
            await asyncio.sleep(0)

    async def main():
        return await asyncio.gather(request(), request(), return_exceptions=True)

    return [outcome and type(outcome) for outcome in asyncio.run(main())]


# Re-entry


@fails_with(reverted(Caller.continues, "continues_task and ", ""))
def test_a_task_does_not_reenter_the_lock_of_another_task(client, name):
    assert outcomes_of_two_tasks(client.lock(name, reentrant=True)) == [None, dlm.Deadlock]


@fails_with(reverted(_Hold.admits, "all(verdicts)", "any(verdicts)"))
def test_two_tasks_that_the_holder_runs_are_not_inside_together(client, name):
    with client.lock(name, reentrant=True):
        assert outcomes_of_two_tasks(client.lock(name, reentrant=True)) == [None, dlm.Deadlock]


@both_kinds
def test_the_deadlock_of_two_tasks_advises_only_the_async_client(client, name, reentrant):
    async def request():
        with client.lock(name, reentrant=reentrant):
            await asyncio.sleep(0)

    async def main():
        await asyncio.gather(request(), request())

    with pytest.raises(dlm.Deadlock, match="AsyncClient") as refusal:
        asyncio.run(main())
    assert "reentrant" not in str(refusal.value)


def test_a_task_of_trio_does_not_reenter_the_lock_of_another_task(client, name):
    trio = pytest.importorskip("trio")
    lock = client.lock(name, reentrant=True)

    async def intrude():
        with pytest.raises(dlm.Deadlock):
            use(lock)

    async def main():
        with lock as held:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(intrude)
            assert use(lock) is held

    trio.run(main)


def test_a_task_reenters_its_own_lock_after_an_await(client, name):
    async def main():
        with client.lock(name, reentrant=True) as held:
            await asyncio.sleep(0)
            assert use(client.lock(name, reentrant=True)) is held

    asyncio.run(main())


def test_two_tasks_that_read_each_reenter_their_own_hold(client, name):
    lock = client.lock(name, "PR", reentrant=True)

    async def read():
        with lock as held:
            await asyncio.sleep(0)
            assert (use(lock), lock.count) == (held, 1)
        return held

    async def main():
        return await asyncio.gather(read(), read())

    first, second = asyncio.run(main())
    assert first is not second
    assert first.released
    assert second.released
    assert not client._connection.driver().owner().holds


def test_code_outside_the_loop_does_not_reenter_the_lock_of_a_suspended_task(client, name):
    lock = client.lock(name, reentrant=True)

    async def hold(entered):
        with lock:
            entered.set_result(None)
            await asyncio.Event().wait()

    async def start():
        entered = asyncio.Future()
        task = asyncio.create_task(hold(entered))
        await entered
        return task

    with asyncio.Runner() as runner:
        task = runner.run(start())
        with pytest.raises(dlm.Deadlock):
            use(lock)
        assert not task.done()


@fails_with(reverted(Caller.continues, " and continues_job", ""), raises=FAILURES)
@pytest.mark.parametrize("style", [by_with, by_exit_stack, by_acquire])
def test_a_job_of_a_plain_pool_does_not_reenter_the_lock_of_an_earlier_job(client, name, one, style):
    lock = client.lock(name, reentrant=True)
    first = style(lock)
    held = one.plain(next, first)
    with pytest.raises(dlm.Deadlock, match="copy_context"):
        one.plain(next, style(lock))
    one.plain(list, first)
    assert held.released


def test_a_job_of_a_plain_pool_with_a_timeout_waits_for_an_earlier_job(client, name, one, two):
    first = by_with(client.lock(name, reentrant=True))
    held = one.plain(next, first)
    with pytest.raises(dlm.LockTimeout):
        one.plain(use, client.lock(name, timeout=BRIEF_S, reentrant=True))
    vars(held._record).pop("observed", None)  # the next waiter sets it again
    waiting = one.submit(use, client.lock(name, timeout=LONG_S, reentrant=True))
    until(lambda: held._record.observed or waiting.done())
    two.plain(list, first)
    assert waiting.result(LONG_S).fence > held.fence


@fails_with(reverted(ReentrantBase._use_to_release, "lambda use: use.serial", "lambda use: 0"))
def test_a_generator_with_two_grants_releases_the_inner_one_first(client, name, one, two):
    lock = client.lock(name, "PR", reentrant=True)

    def steps():
        yield lock.acquire()
        yield lock.acquire()
        yield lock.release()
        lock.release()

    generator = steps()
    outer, inner = one.job(next, generator), two.job(next, generator)
    two.job(next, generator)
    assert (outer.released, inner.released) == (False, True)
    one.job(list, generator)


def test_two_generators_of_one_thread_share_a_lock_only_if_it_is_reentrant(client, name):
    def rows(**options):
        with client.lock(name, timeout=30, **options) as held:
            yield held.fence

    first, second = rows(reentrant=True), rows(reentrant=True)
    assert next(first) == next(second)
    first.close()
    second.close()
    first, second = rows(), rows()
    next(first)
    with pytest.raises(dlm.Deadlock):
        next(second)
    first.close()


def test_a_generator_reenters_its_own_lock_in_a_later_job(client, name, one):
    lock = client.lock(name, reentrant=True)

    def steps():
        with lock as held:
            yield held
            yield use(lock)

    for run in (one.plain, one.job):
        generator = steps()
        assert run(next, generator) is run(next, generator)
        run(list, generator)


def test_a_job_that_the_holder_submits_with_its_context_waits(client, name, one):
    lock = client.lock(name, timeout=BRIEF_S, reentrant=True)

    def hold():
        with client.lock(name, reentrant=True):
            yield copy_context()

    holder = hold()
    copied = one.job(next, holder)
    with pytest.raises(dlm.LockTimeout):
        one.job(use, lock, context=copied)
    one.job(list, holder)


def test_a_job_reenters_in_an_event_loop_that_is_older_than_its_lock(client, name, one):
    lock = client.lock(name, timeout=0, reentrant=True)

    async def step():
        return use(lock)

    def work():
        with asyncio.Runner() as runner:
            held = lock.acquire(timeout=LONG_S)
            assert runner.run(step()) is held
            lock.release()

    one.job(work)


def test_a_plain_job_reenters_in_a_context_that_is_older_than_its_lock(client, name, one):
    lock = client.lock(name, timeout=0, reentrant=True)

    def work():
        held = lock.acquire(timeout=LONG_S)
        assert Context().run(use, lock) is held
        lock.release()

    one.plain(work)


def test_a_thread_reenters_under_anyio_if_it_first_used_a_lock_there(client, name):
    anyio = pytest.importorskip("anyio")  # its module is that of a pool, too
    lock = client.lock(name, timeout=LONG_S, reentrant=True)

    async def step():
        return use(lock)

    def work():
        anyio.run(step)
        with lock as held:
            assert anyio.run(step) is held

    in_own_thread(work)


def test_a_context_manager_that_holds_a_lock_can_be_nested(client, name, one):
    locked = contextlib.contextmanager(by_with)

    def work():
        with locked(client.lock(name, reentrant=True)) as outer, locked(client.lock(name, reentrant=True)) as inner:
            assert inner is outer

    work()
    one.plain(work)
    one.job(work)


def test_a_thread_that_has_inherited_a_transaction_leaves_it_when_the_block_ends(channel, locks, one):
    with locks.transaction() as transaction:
        inherited = copy_context()
        one.plain(inherited.run, use, locks.lock("x"))
        assert channel.last("lock")["xid"] == transaction.xid
    one.plain(inherited.run, use, locks.lock("y"))
    assert channel.last("lock")["xid"] == 0


def test_a_task_that_outlives_the_block_stays_in_its_transaction(channel, locks):
    async def work():
        use(locks.lock("x"))

    async def main():
        with locks.transaction() as transaction:
            task = asyncio.create_task(work())
        await task
        assert channel.last("lock")["xid"] == transaction.xid

    asyncio.run(main())


# Release


async def by_async_with(block):
    async with block as held:
        yield held


async def by_async_exit_stack(block):
    async with contextlib.AsyncExitStack() as stack:
        yield await stack.enter_async_context(block)


async def by_async_acquire(lock):
    held = await lock.acquire()
    try:
        yield held
    finally:
        await lock.release()


async def in_task(awaitable):
    return await asyncio.ensure_future(awaitable)


@pytest.mark.parametrize(
    ("kind", "style"),
    [
        *((kind, style) for kind in ("semaphore", "lock") for style in (by_async_with, by_async_exit_stack)),
        ("lock", by_async_acquire),
        ("reentrant", by_async_with),
        ("reentrant", by_async_acquire),
    ],
)
def test_an_async_generator_that_another_task_closes_releases_its_own_hold(three, name, kind, style):
    async def main(client):
        shared = client.lock(name, "PR", reentrant=kind == "reentrant")
        shared = client.semaphore(name, 2) if kind == "semaphore" else shared
        first, second = style(shared), style(shared)
        holds = await in_task(anext(first)), await in_task(anext(second))
        await in_task(first.aclose())
        assert [held.released for held in holds] == [True, False]
        await in_task(second.aclose())
        assert holds[1].released

    with_async_client(three, main)


@fails_with(UNKNOWN_ENTRY)
def test_a_coroutine_that_another_task_closes_releases_its_own_permit(three, name):
    async def main(client):
        semaphore, permits = client.semaphore(name, 2), []

        class Pause:
            def __await__(self):
                yield self

        async def hold():
            async with semaphore as permit:
                permits.append(permit)
                await Pause()

        async def start(coroutine):
            while not isinstance(waits_for := coroutine.send(None), Pause):
                waits_for._asyncio_future_blocking = False
                await waits_for

        await in_task(start(abandoned := hold()))
        async with semaphore as own:
            abandoned.close()  # as the garbage collector does with the coroutine of a task that was dropped
            assert (permits[0].released, own.released) == (True, False)

    with_async_client(three, main)


@fails_with(UNKNOWN_ENTRY, raises=FAILURES)
@pytest.mark.parametrize("closes", ["here", "in another thread"])
def test_an_exit_stack_releases_its_own_permit(client, name, one, closes):
    semaphore = client.semaphore(name, 2)
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(semaphore)
        moved = stack.pop_all()
        second = stack.enter_context(semaphore)
        moved.close() if closes == "here" else one.job(moved.close)
        assert (first.released, second.released) == (True, False)
    assert second.released


@fails_with(UNKNOWN_ENTRY, raises=FAILURES)
@pytest.mark.parametrize("closes", ["here", "in another task"])
def test_an_async_exit_stack_releases_its_own_permit(three, name, closes):
    async def main(client):
        semaphore, stack = client.semaphore(name, 2), contextlib.AsyncExitStack()
        first = await stack.enter_async_context(semaphore)
        async with semaphore as second:
            await (stack.aclose() if closes == "here" else in_task(stack.aclose()))
            assert (first.released, second.released) == (True, False)

    with_async_client(three, main)


@fails_with(UNKNOWN_ENTRY, raises=FAILURES)
def test_an_exit_stack_releases_permits_that_a_generator_expression_took(client, name):
    semaphore = client.semaphore(name, 2)
    with contextlib.ExitStack() as stack:
        permits = tuple(stack.enter_context(semaphore) for _ in range(2))
    assert [permit.released for permit in permits] == [True, True]


def test_a_dropped_exit_stack_leaves_its_lock_to_an_exit_by_hand(client, name):
    lock = client.lock(name)
    with contextlib.ExitStack() as stack:
        held = stack.enter_context(lock)
        stack.pop_all()
    use(client.lock(f"{name}/other"))  # a request releases what interrupted blocks have left
    assert held.valid
    lock.__exit__(None, None, None)
    assert held.released


def test_a_pushed_exit_does_not_adopt_the_next_entry(client, name):
    semaphore = client.semaphore(name, 2)
    with contextlib.ExitStack() as stack:
        first = semaphore.__enter__()
        stack.push(semaphore)
        generator = (semaphore.__enter__() for _ in "x")
        second = next(generator)
    assert (first.released, second.released) == (True, False)
    second.release()


def test_an_exit_by_hand_is_refused_if_it_could_mean_two_permits(three, name):
    async def main(client):
        semaphore = client.semaphore(name, 2)
        permits = await in_task(semaphore.__aenter__()), await in_task(semaphore.__aenter__())
        with pytest.raises(dlm.InvalidRequest) as refusal:
            await semaphore.__aexit__(None, None, None)
        assert refusal.value.code == "ambiguous_release"
        assert all(permit.valid for permit in permits)

    with_async_client(three, main)


@both_kinds
def test_a_release_is_refused_if_it_could_mean_two_readers(client, name, one, reentrant):
    lock = client.lock(name, "PR", reentrant=reentrant)
    first, second = one.job(lock.acquire), one.job(lock.acquire)
    with pytest.raises(dlm.InvalidRequest, match="keep the handle") as refusal:
        one.job(lock.release)
    assert refusal.value.code == "ambiguous_release"
    assert (first.valid, second.valid) == (True, True)
    first.release()
    second.release()


def test_the_block_of_a_nested_acquire_leaves_the_outer_hold(client, name):
    lock = client.lock(name, reentrant=True)
    for _ in range(2):
        with lock.acquire() as outer:
            with lock.acquire():
                assert lock.count == 2
            assert (outer.valid, lock.count) == (True, 1)
        assert (outer.released, lock.count) == (True, 0)


def test_the_async_block_of_a_nested_acquire_leaves_the_outer_hold(three, name):
    async def main(client):
        lock = client.lock(name, reentrant=True)
        async with lock as outer:
            async with await lock.acquire():
                assert lock.count == 2
            assert (outer.valid, lock.count) == (True, 1)
        assert outer.released

    with_async_client(three, main)


def test_any_thread_releases_the_only_acquisition(client, name, one):
    lock = client.lock(name)
    held = lock.acquire()
    one.plain(lock.release)
    assert held.released


@fails_with(reverted(LockObject._due, "lost[0] if lost", "notes[-1] if lost"), raises=FAILURES)
@pytest.mark.parametrize("run", ["job", "plain"])
def test_the_release_of_a_broken_lock_spares_its_next_holder(three, client, name, one, run):
    lock, run = client.lock(name, timeout=LONG_S), getattr(one, run)
    first = run(lock.acquire)
    three.client("b").break_lock(name)
    assert first.lost.wait(LONG_S)
    second = run(lock.acquire)
    with pytest.raises(dlm.LockLost):
        run(lock.release)
    assert second.valid
    run(lock.release)
    assert second.released


def test_a_release_after_a_failed_job_spares_the_thread_that_holds_the_lock(client, name, one):
    lock = client.lock(name)
    with lock.acquire() as held:
        assert one.job(lock.acquire, False) is None
        with pytest.raises(dlm.NotHeld):
            one.job(lock.release)
        assert held.valid


def test_a_failed_job_does_not_keep_another_request_from_releasing(client, name, one, two):
    lock = client.lock(name)
    held = two.job(lock.acquire)
    assert one.job(lock.acquire, False) is None
    one.job(lock.release)
    assert held.released


@both_kinds
def test_a_failed_plain_job_does_not_keep_another_request_from_releasing(client, name, one, reentrant):
    lock = client.lock(name, reentrant=reentrant)
    held = one.plain(lock.acquire)
    with contextlib.suppress(dlm.Deadlock):
        assert one.plain(lock.acquire, False) is None
    one.plain(lock.release)
    assert held.released


@fails_with(reverted(LockObject._due, "continued or ", ""), raises=FAILURES)
def test_a_thread_releases_what_its_generator_acquired_and_not_a_lost_lock(three, client, name, one):
    lock = client.lock(name, timeout=LONG_S)
    broken = one.job(lock.acquire)
    three.client("b").break_lock(name)
    assert broken.lost.wait(LONG_S)
    (held,) = (each.acquire() for each in [lock])
    lock.release()
    assert (held.released, broken.released) == (True, False)


@pytest.mark.parametrize("kind", ["lock", "reentrant", "exit stack"])
def test_the_variables_of_a_job_are_freed_after_its_release(client, name, one, kind):
    lock = client.lock(name, reentrant=kind == "reentrant")

    def work():
        variable = threading.Event()
        list((by_exit_stack if kind == "exit stack" else by_acquire)(lock))
        return weakref.ref(variable)

    gc.disable()
    try:
        variable = one.plain(work)
        until(lambda: variable() is None, "the variable is freed", LONG_S)
    finally:
        gc.enable()


@both_kinds
def test_a_lock_that_was_acquired_under_wait_for_is_released_without_a_warning(three, name, caplog, reentrant):
    async def main(client):
        lock = client.lock(name, reentrant=reentrant)
        held = await in_task(lock.acquire())  # what wait_for does in Python 3.11
        gc.collect()
        for _ in range(3):  # the finished task is freed, and the library learns of that
            await asyncio.sleep(0)
        await lock.release()
        assert held.released

    with_async_client(three, main)
    assert not [record for record in caplog.records if name in record.getMessage()]


def test_a_dispatcher_is_told_when_reentry_is_safe_and_can_wait_with_a_semaphore(three, name):
    client = three.client("a")
    with client.acquire(name), pytest.raises(dlm.Deadlock, match=r"Only if .* nested inside .* reentrant=True"):
        client.acquire(name)
    jobs = client.semaphore(name, 1)
    first = jobs.acquire()
    with pytest.raises(dlm.LockTimeout):
        jobs.acquire(timeout=BRIEF_S)
    in_own_thread(first.release)
    jobs.acquire(timeout=LONG_S).release()


def test_a_running_task_keeps_its_reentrant_lock_from_other_tasks(three, name):
    async def main(client):
        lock = client.lock(name, reentrant=True)

        async def release():
            await lock.release()

        held = await lock.acquire()
        with pytest.raises(dlm.NotHeld):
            await in_task(release())
        assert held.valid

    with_async_client(three, main)


def test_a_thread_that_exits_with_a_lock_is_still_reported(client, name, caplog):
    lock = client.lock(name)
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()
    until(
        lambda: [each for each in caplog.records if each.levelno == logging.WARNING and name in each.getMessage()]
    )
    lock.release()
