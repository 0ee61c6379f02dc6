"""Who owns a lock in thread pools, copied contexts, generators and event loops."""

import asyncio
from contextvars import Context, copy_context

import pytest

import dlm
from dlm.client.session.owners.contexts import _ContextOwner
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

every_style = pytest.mark.parametrize("style", [by_with, by_exit_stack, by_acquire])
both_kinds = pytest.mark.parametrize("reentrant", [False, True])


@every_style
@both_kinds
def test_two_requests_in_one_pool_thread_are_two_owners(client, name, one, two, style, reentrant):
    lock = client.lock(name, timeout=LONG_S, reentrant=reentrant)
    for _ in range(3):  # the parent context has used the lock in this thread, which has cached it
        one.plain(use, lock)
    parent = one.plain(copy_context)
    first, second = style(lock), style(lock)
    held = one.job(next, first, context=parent)
    waiting = one.submit(parent.copy().run, next, second)
    until(lambda: waiting.done() or lock.contenders())
    assert not waiting.done()
    two.job(list, first)
    assert waiting.result(LONG_S).fence > held.fence
    two.job(list, second)
    until(lambda: not lock.locked())


@every_style
@both_kinds
def test_a_reader_releases_its_own_handle_of_a_shared_object(client, name, one, two, style, reentrant):
    lock = client.lock(name, "PR", reentrant=reentrant)
    first, second = style(lock), style(lock)
    first_held, second_held = one.job(next, first), two.job(next, second)
    two.job(list, first)
    assert (first_held.released, second_held.released) == (True, False)
    one.job(list, second)
    assert second_held.released


def test_a_request_releases_its_own_permit(client, name, one):
    semaphore = client.semaphore(name, 2)
    first, second = by_exit_stack(semaphore), by_exit_stack(semaphore)
    permits = one.job(next, first), one.job(next, second)
    one.job(list, first)
    assert [permit.released for permit in permits] == [True, False]
    one.job(list, second)


def test_a_multi_lock_and_a_dropped_handle_keep_their_owner(client, name, one):
    with one.job(client.acquire_all, name), pytest.raises(dlm.LockTimeout):
        one.job(use, client.lock(name, timeout=BRIEF_S))
    one.job(lambda: client.acquire(name).fence)
    with pytest.raises(dlm.LockTimeout):
        one.job(use, client.lock(name, timeout=BRIEF_S))


def test_siblings_exclude_each_other_while_their_parent_holds_a_lock(client, name, one, two):
    with one.plain(client.lock(f"{name}/outer", reentrant=True).acquire):
        parent = one.plain(copy_context)
        with pytest.raises(dlm.LockTimeout):
            two.job(use, client.lock(f"{name}/outer", timeout=BRIEF_S, reentrant=True), context=parent)
        first = by_with(client.lock(name, reentrant=True))
        one.job(next, first, context=parent)
        for worker in (one, two):
            with pytest.raises(dlm.LockTimeout):
                worker.job(use, client.lock(name, timeout=BRIEF_S, reentrant=True), context=parent)
        two.job(list, first)


@fails_with(
    reverted(_ContextOwner.track, "self.period = _Period()", "self.period = self.period or _Period()"),
    raises=pytest.fail.Exception,
)
def test_a_context_copied_during_one_hold_does_not_reenter_a_later_hold(client, name, one):
    sync = pytest.importorskip("asgiref.sync")  # only its calls can continue an earlier job
    lock = client.lock(name, timeout=0, reentrant=True)

    def call(function, *args):
        return sync.sync_to_async(function, thread_sensitive=False, executor=one)(*args)

    def lock_twice():
        with lock:
            copied = copy_context()
        return copied, lock.acquire()

    async def main():
        copied, held = await call(lock_twice)
        with pytest.raises(dlm.LockTimeout):
            await asyncio.create_task(call(use, lock), context=copied)
        held.release()

    asyncio.run(main())


def test_an_owner_lasts_until_another_thread_has_sent_its_release(client, name, one):
    held = one.job(client.acquire, name)
    held._record.begin_release(False)  # the releasing thread is preempted here
    with pytest.raises(dlm.LockTimeout):
        one.job(use, client.lock(name, timeout=BRIEF_S))
    held._abandon()


def in_copy(function, *args):
    return copy_context().run(function, *args)


def in_empty_context(function, *args):
    return Context().run(function, *args)


def in_event_loop(function, *args):
    async def main():
        return function(*args)

    return asyncio.run(main())


@pytest.mark.parametrize("nested", [in_copy, in_empty_context, in_event_loop])
def test_a_nested_context_reenters_and_its_self_deadlock_is_reported(client, name, one, nested):
    lock = client.lock(name, timeout=LONG_S, reentrant=True)

    def work():
        with lock as held:
            assert nested(in_copy, use, lock) is held
            with pytest.raises(dlm.Deadlock):
                nested(use, client.lock(name, timeout=LONG_S))
            assert use(lock) is held
        assert held.released

    work()
    one.job(work)


def test_a_cycle_through_nested_contexts_is_reported(client, name, one, two):
    x, y = (client.lock(f"{name}/{part}", timeout=LONG_S) for part in "xy")
    one.plain(x.acquire)
    two.plain(y.acquire)

    def cross(mine, other):
        try:
            in_copy(use, other)
        finally:
            mine.release()

    jobs = one.submit(cross, x, y), two.submit(cross, y, x)
    (error,) = filter(None, (job.exception() for job in jobs))
    assert isinstance(error, dlm.Deadlock)
    assert "threads or tasks of one process" in str(error)


def test_a_self_deadlock_names_the_thread_and_the_remedy(client, name):
    with client.lock(name), pytest.raises(dlm.Deadlock, match=r"thread 'MainThread'.*itself.*reentrant=True"):
        client.acquire(name)


def test_a_task_that_would_block_the_loop_of_the_holder_gets_deadlock(client, name, one):
    async def work():
        with client.lock(name, timeout=LONG_S):
            await asyncio.sleep(0)

    async def main():
        await asyncio.gather(work(), work())

    with pytest.raises(dlm.Deadlock):
        one.plain(asyncio.run, main())


def test_a_lock_outlives_the_context_that_acquired_it(client, name, one):
    lock = client.lock(name, timeout=LONG_S, reentrant=True)

    def work(nested):
        held = nested(lock.acquire)
        assert use(lock) is held
        lock.release()
        assert held.released

    work(in_copy)
    one.plain(work, in_event_loop)
    held = one.job(lock.acquire)
    one.job(lock.release)
    assert held.released


def directly(function, *args):
    return function(*args)


def assert_one_owner(client, name, first, second):
    lock = client.lock(name, timeout=LONG_S, reentrant=True)
    held = first(lock.acquire)
    assert second(lock.acquire, False) is held
    with pytest.raises(dlm.Deadlock):
        second(use, client.lock(name, timeout=LONG_S))
    second(lock.release)
    assert not held.released
    lock.release()
    assert held.released


@pytest.mark.parametrize(("first", "second"), [(in_copy, directly), (directly, in_empty_context)])
def test_a_thread_outside_a_pool_shares_locks_with_the_contexts_that_it_runs(client, name, first, second):
    in_own_thread(lambda: assert_one_owner(client, name, first, second))


def test_a_plain_job_reenters_in_an_event_loop_that_is_older_than_its_lock(client, name, one):
    async def call(function, *args):
        return function(*args)

    def work():
        with asyncio.Runner() as runner:
            assert_one_owner(client, name, directly, lambda *what: runner.run(call(*what)))

    one.plain(work)


@both_kinds
def test_plain_jobs_and_jobs_with_a_context_exclude_each_other(client, name, one, reentrant):
    lock = client.lock(name, timeout=BRIEF_S, reentrant=reentrant)
    for first, second in ((one.plain, one.job), (one.job, one.plain)):
        first(lock.acquire, True, LONG_S)
        with pytest.raises(dlm.LockTimeout):
            second(use, lock)
        first(lock.release)


@both_kinds
def test_the_jobs_of_an_unknown_pool_exclude_each_other(client, name, reentrant):
    lock = client.lock(name, timeout=BRIEF_S, reentrant=reentrant)

    def pool():
        with client.lock(f"{name}/worker"):
            in_copy(lock.acquire, True, LONG_S)
            with pytest.raises(dlm.LockTimeout):
                in_copy(use, lock)
            lock.release()

    in_own_thread(pool)


@both_kinds
def test_release_after_a_failed_acquire_spares_the_other_request(client, name, one, reentrant):
    lock = client.lock(name, reentrant=reentrant)
    held = one.job(lock.acquire)
    with pytest.raises(dlm.NotHeld):
        one.job(lambda: lock.acquire(blocking=False) or lock.release())
    assert not held.released
    one.job(lock.release)
    assert held.released


def test_asgiref_carries_the_owner_from_call_to_call(client, name, one):
    sync = pytest.importorskip("asgiref.sync")
    lock = client.lock(name, timeout=LONG_S, reentrant=True)

    def call(function, *args):
        return sync.sync_to_async(function, thread_sensitive=False, executor=one)(*args)

    async def main():
        await call(use, lock)
        other_request = copy_context()
        held = await call(lock.acquire)
        assert await asyncio.create_task(call(lock.acquire, False), context=other_request) is None
        assert await call(use, lock) is held
        await call(lock.release)
        assert held.released

    asyncio.run(main())


def test_a_transaction_may_end_in_another_thread(channel, locks, one, two):
    block = by_with(locks.transaction())
    one.plain(next, block)
    two.plain(list, block)
    one.plain(use, locks.lock("x"))
    assert channel.last("lock")["xid"] == 0


def test_successive_jobs_share_the_cached_locks_of_their_thread(client, name, one):
    for _ in range(3):
        one.job(use, client.lock(name, cache=True))
        one.job(use, client.all(f"{name}/x", f"{name}/y"))
    assert client._latest_session.cache.hits > 0


def test_an_owner_that_is_never_idle_does_not_grow(locks, one):
    def hand_over_hand():
        held = locks.acquire("first")
        for number in range(200):
            held, previous = locks.acquire(str(number)), held
            previous.release()
        held.release()
        return len(locks._connection.driver().owner()._locks)

    assert one.plain(hand_over_hand) < 30


def test_a_reentrant_block_may_end_in_another_task(three, name):
    async def main():
        async with dlm.AsyncClient(three.nodes["a"]) as client:
            lock = client.lock(name, reentrant=True)
            held = await asyncio.create_task(lock.__aenter__())
            await lock.__aexit__(None, None, None)
            assert held.released

    asyncio.run(main())
