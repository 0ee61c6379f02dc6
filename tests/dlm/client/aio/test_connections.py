"""One ``AsyncClient`` in many event loops, with a real daemon."""

import asyncio
import contextlib
import gc
import multiprocessing
import os
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from tests.dlm.client.session.restarts.site import LONG_S, Site
from tests.effort import effort
from tests.waiting import until

pytestmark = pytest.mark.live


@pytest.fixture(scope="module")
def site():
    site = Site(1)
    with site.cluster, site.stack:
        site.heal()
        site.local("a").create_space("shop", permissions=0o666)
        yield site


@pytest.fixture(scope="module")
def other(site):
    return site.local("a")


@pytest.fixture(params=["local", pytest.param("remote", marks=pytest.mark.long)])
def locks(site, request):
    locks = dlm.AsyncClient(site.cluster["a"].url if request.param == "local" else site.url("a"))
    yield locks
    asyncio.run(locks.close())


@pytest.fixture
def elsewhere():
    """Starts a coroutine in a loop that runs in another thread. Debug mode rejects calls from the wrong thread."""
    loop = asyncio.new_event_loop()
    loop.set_debug(True)
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield lambda coroutine: asyncio.run_coroutine_threadsafe(coroutine, loop)
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def with_run(main):
    asyncio.run(main())


def without_shutdown(main):
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(main())


def with_uvloop(main):
    pytest.importorskip("uvloop").run(main())


def with_asgiref(main):
    pytest.importorskip("asgiref.sync").async_to_sync(main)()


async def visit(block):
    async with block:
        pass


def descriptors():
    return len(os.listdir("/proc/self/fd"))


def assert_free(other, name):
    other.acquire(name, timeout=30).release(wait=True)


@pytest.mark.parametrize("kind", ["lock", "reentrant", "all", "semaphore", "synchronized", "election", "space"])
def test_concurrent_loops_share_a_client_and_its_objects(locks, kind):
    election, together, count = locks.election("leader"), threading.Barrier(4), 0
    blocks = {
        "lock": locks.lock("x"),
        "reentrant": locks.lock("x", reentrant=True),
        "all": locks.all("x", "y"),
        "semaphore": locks.semaphore("permits", 1),
        "space": asyncio.run(locks.space("shop")).lock("x"),
    }

    async def increment():
        nonlocal count
        before = count
        await asyncio.sleep(0.002)
        count = before + 1

    decorated = locks.synchronized("x")(increment)

    async def request():
        together.wait(LONG_S)
        if kind == "synchronized":
            await decorated()
            return
        async with await election.campaign() if kind == "election" else blocks[kind] as held:
            assert kind != "space" or held.space == "shop"
            await increment()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(with_run, [request] * 8))
    assert count == 8


@pytest.mark.long
@pytest.mark.parametrize("run", [with_run, without_shutdown, with_uvloop, with_asgiref])
def test_hundreds_of_loops_leave_nothing_behind(site, locks, run):
    lock, objects = locks.lock("x"), weakref.WeakSet()
    locks.on_state(lambda *_: None)

    async def request():
        async with lock:
            objects.update([asyncio.get_running_loop(), locks._connection, locks._latest_session])

    def resources():
        return descriptors(), threading.active_count(), len(os.listdir(f"/proc/{site.cluster['a'].pid}/fd"))

    def connection_threads_have_ended():  # a tunnel ends shortly after its loop, and refers to its session
        return not any(each.name in ("vsync-tunnel", "vsync-dial") for each in set(threading.enumerate()) - older)

    older = set(threading.enumerate())
    run(request)
    until(connection_threads_have_ended)
    before = resources()
    gc.disable()
    try:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(run, [request] * (effort(50, 200) if locks._connection.url else 200)))
        until(connection_threads_have_ended)
        until(lambda: all(now <= then for now, then in zip(resources(), before, strict=True)))
    finally:
        gc.enable()
    gc.collect()
    gc.collect()  # the first pass has run finalizers
    assert not list(objects)


def test_loops_that_are_never_closed_do_not_accumulate_sessions(locks):
    async def request():
        await visit(locks.lock("x"))
        return locks._latest_session

    with contextlib.ExitStack() as stack:
        holder, *loops = [stack.enter_context(contextlib.closing(asyncio.new_event_loop())) for _ in range(14)]
        held = holder.run_until_complete(locks.acquire("held"))
        sessions = [loop.run_until_complete(request()) for loop in loops]
        assert sum(not session.closed for session in sessions) <= 9
        assert held._lost_reason is None
        sessions += [loop.run_until_complete(request()) for loop in loops]
    assert all(session.closed for session in sessions)


def test_a_lock_outlives_its_loop_until_a_new_loop_uses_the_client(locks, other):
    held = asyncio.run(locks.acquire("x"))
    assert other.try_lock("x") is None
    for _ in range(2):
        with pytest.raises(dlm.SessionLost):
            asyncio.run(locks.acquire("y"))
    assert (held.valid, held._lost_reason) == (False, "session_closed")
    asyncio.run(visit(locks.lock("x", timeout=30)))


@pytest.mark.parametrize("has_leftover", [False, True])
def test_closing_a_loop_withdraws_the_requests_of_its_unfinished_tasks(locks, other, has_leftover):
    async def stuck():
        async with locks, locks.lock("busy"):
            pass

    async def main():
        if has_leftover:
            handles.append(await locks.acquire("leftover"))
        tasks.append(asyncio.create_task(stuck()))
        await asyncio.to_thread(until, lambda: other.contenders("busy"))

    async def collect_the_task():
        async with locks, locks.lock("x") as held:
            with contextlib.suppress(RuntimeError):
                tasks[0].get_coro().close()  # as the garbage collector does, in whichever thread it runs
            assert held.valid

    tasks, handles = [], []
    with other.lock("busy"):
        without_shutdown(main)
    tasks[0]._log_destroy_pending = False
    assert_free(other, "busy")
    assert bool(other.holders("leftover")) == has_leftover
    asyncio.run(locks.close())
    asyncio.run(collect_the_task())


def test_closing_a_loop_keeps_the_lock_of_a_task_whose_thread_still_works(locks, other):
    loop, finish, handles = asyncio.new_event_loop(), threading.Event(), []

    def work(held):
        handles.append(held)
        loop.call_soon_threadsafe(loop.stop)
        finish.wait(LONG_S)

    async def main():
        async with locks.lock("x") as held:
            await asyncio.to_thread(work, held)

    task = loop.create_task(main())
    task._log_destroy_pending = False
    try:
        loop.run_forever()
        loop.close()
        assert handles[0]._lost_reason is None
        assert other.try_lock("x") is None
        finish.set()
        asyncio.run(visit(locks.lock("x", timeout=30)))
    finally:
        finish.set()
        with contextlib.suppress(RuntimeError):
            task.get_coro().close()


def test_a_counter_keeps_its_number_after_its_loop(locks, other):
    async def main():
        await counter.add(5)

    counter = locks.counter(f"count-{id(locks)}")
    asyncio.run(main())
    assert int(other.show(counter.name + b"/counter", fresh=True).value) == 5  # it may be another user
    assert other.counter(counter.name).delete()


def test_release_prefers_the_handle_of_its_own_loop(locks, elsewhere):
    lock = locks.shared("x")

    async def main():
        own = await asyncio.create_task(lock.acquire())  # as asyncio.wait_for does in Python 3.11
        foreign = elsewhere(lock.acquire()).result(LONG_S)
        await lock.release()
        assert (own.released, foreign.released) == (True, False)

    asyncio.run(main())


def test_a_loop_that_is_closing_its_session_follows_a_concurrent_open(locks, elsewhere):
    blocked, proceed = threading.Semaphore(0), threading.Semaphore(0)

    def block():
        blocked.release()
        proceed.acquire(timeout=LONG_S)

    async def running_loop():
        await locks.open()
        return asyncio.get_running_loop()

    async def main():
        loop.call_soon_threadsafe(block)
        assert blocked.acquire(timeout=LONG_S)
        closing = asyncio.create_task(locks.close())
        await asyncio.sleep(0)
        loop.call_soon_threadsafe(block)
        proceed.release()
        assert blocked.acquire(timeout=LONG_S)  # the other loop has started to close
        await locks.open()
        proceed.release()
        await closing

    async def slow_settle():
        await asyncio.sleep(0)  # as if the release of a kept lock were pending

    async def delay_closing():
        locks._connection.keeper.settle = slow_settle
        return locks._latest_session

    loop = elsewhere(running_loop()).result(LONG_S)
    session = elsewhere(delay_closing()).result(LONG_S)
    asyncio.run(main())
    until(lambda: session.closed)
    elsewhere(visit(locks.lock("x"))).result(LONG_S)


def test_a_generator_that_the_shutdown_finalizes_releases_its_own_lock(locks, elsewhere):
    lock, seen = locks.shared("x"), []

    async def rows():
        async with lock as held:
            try:
                yield held
            finally:
                await locks.ls()
                seen.append(held.valid)

    async def main():
        return await anext(generator), elsewhere(lock.__aenter__()).result(LONG_S)

    generator = rows()
    own, foreign = asyncio.run(main())
    assert (seen, own.released, foreign.valid) == ([True], True, True)


def test_the_end_of_async_with_concerns_only_its_loop(locks, elsewhere):
    async def lifespan():
        await visit(locks)
        await visit(locks.lock("y"))

    held = elsewhere(locks.acquire("x")).result(LONG_S)
    asyncio.run(lifespan())
    asyncio.run(visit(locks.lock("y")))
    assert held.valid


def test_a_later_loop_without_the_lifespan_gets_a_session(locks):
    asyncio.run(visit(locks))
    asyncio.run(visit(locks.lock("x")))
    assert (locks.state, locks.closed) == ("offline", False)


def test_close_ends_the_sessions_of_all_loops_until_the_client_is_opened(locks, other, elsewhere):
    handles = [elsewhere(locks.acquire("x")).result(LONG_S), asyncio.run(locks.acquire("y"))]
    asyncio.run(locks.close())
    until(lambda: all(held._lost_reason == "session_closed" for held in handles))
    assert_free(other, "x")
    assert_free(other, "y")
    with pytest.raises(dlm.NotConnected, match=r"closed by this program.*open\(\)"):
        asyncio.run(locks.acquire("x"))
    asyncio.run(locks.open())
    asyncio.run(visit(locks.lock("x")))
    elsewhere(visit(locks.lock("x"))).result(LONG_S)


def test_a_lock_cannot_be_released_in_another_loop(locks, elsewhere):
    lock = locks.lock("x")
    held = elsewhere(lock.acquire()).result(LONG_S)

    async def release(what):
        await what.release()

    for what in (held, lock):
        with pytest.raises(RuntimeError, match="event loop that opened it"):
            asyncio.run(release(what))
    assert held.valid


def test_resign_reaches_the_term_and_the_campaign_of_another_loop(locks, other, elsewhere):
    election = locks.election("leader", keep=True)
    term = elsewhere(election.campaign()).result(LONG_S)
    ended, waiting = elsewhere(term.lost.wait()), elsewhere(election.campaign())
    until(lambda: other.contenders("leader/leader"))

    async def resign():
        await election.resign()

    asyncio.run(resign())
    assert ended.result(LONG_S)
    assert isinstance(waiting.exception(LONG_S), dlm.LockCancelled)
    assert_free(other, "leader/leader")


def test_a_transaction_that_began_outside_applies_in_each_loop(locks):
    async def request():
        await locks.open()
        return locks._latest_session.identity(None)[0]

    with locks.transaction() as transaction:
        assert [asyncio.run(request()) for _ in range(2)] == [transaction.xid] * 2


def test_a_forked_child_has_its_own_sessions(locks, other, elsewhere):
    held = elsewhere(locks.acquire("x")).result(LONG_S)

    def child():
        for _ in range(3):
            assert asyncio.run(locks.try_lock("x")) is None
            asyncio.run(visit(locks.lock("y")))
        asyncio.run(locks.close())

    process = multiprocessing.get_context("fork").Process(target=child, daemon=True)
    process.start()
    process.join(LONG_S)
    assert process.exitcode == 0
    assert held.valid
    assert other.try_lock("x") is None


AFTER_THE_MAIN_THREAD = """
import asyncio, sys, threading, dlm
locks = dlm.AsyncClient(sys.argv[1])

async def request():
    async with locks.lock("late"):
        print("served")

def serve():
    threading.main_thread().join()
    asyncio.run(request())

threading.Thread(target=serve).start()
"""


@pytest.mark.long
def test_a_remote_client_connects_after_the_main_thread_has_finished(site):
    command = [sys.executable, "-c", AFTER_THE_MAIN_THREAD, site.url("a")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LONG_S)
    assert done.stdout == "served\n", done.stderr
