"""What people write who know redis-py, kazoo or ``threading.Lock``."""

import asyncio
import contextlib
import gc
import signal
import threading
from datetime import timedelta
from decimal import Decimal

import pytest

import dlm
from tests.dlm.client.session.scenarios.hosts import LONG_S, kinds_of_hosts
from tests.in_loop import in_loop
from tests.waiting import until

kind = kinds_of_hosts(remote=True)


@pytest.mark.parametrize("error", [TimeoutError, OSError, RuntimeError, KeyboardInterrupt, SystemExit])
def test_20_a_handler_raises_while_the_program_waits(host, on_signal, in_thread, error):
    locks, raised, main = host.client(), [], threading.get_ident()

    def handler():
        if not raised:
            raised.append(error())
            raise raised[0]

    def interrupt():
        host.wait_for_waiters("x")
        until(lambda: raised or signal.pthread_kill(main, signal.SIGUSR1), "the handler")

    on_signal(handler)
    with host.client().lock("x"):
        interrupting = in_thread(interrupt)
        with pytest.raises(error) as caught:
            locks.acquire("x", timeout=LONG_S)
        interrupting.outcome()
        assert caught.value is raised[0]
        host.wait_for_waiters("x", 0)
    locks.acquire("x", timeout=LONG_S).release()


def test_23_a_dropped_handle_stays_held_and_is_logged(host, in_thread, caplog):
    in_thread(lambda: host.client().acquire("x") and None).outcome()
    until(lambda: "lock 'x' stays held" in caplog.text, "the warning")
    assert host.client().try_lock("x") is None


def test_23_or_it_is_released_if_the_program_says_so(host, in_thread):
    in_thread(lambda: host.client(dropped="release").acquire("x") and None).outcome()
    host.assert_free("x")


def test_a_thread_that_ends_with_a_lock_object_is_logged_and_another_can_release(host, in_thread, caplog):
    lock = host.client().lock("x")
    in_thread(lock.acquire).outcome()
    until(lambda: gc.collect() is None or "finished without release()" in caplog.text, "the warning")
    lock.release()
    host.assert_free("x")


def test_acquire_locked_release(host):
    lock = host.client().lock("x")
    assert lock.acquire(timeout=LONG_S)
    assert lock.locked()
    assert not host.client().lock("x").acquire(blocking=False)
    lock.release()
    assert not lock.locked()
    with pytest.raises(dlm.NotHeld, match="needs a successful acquire"):
        lock.release()


def test_the_finally_of_a_failed_acquire_does_not_release_for_another_thread(host, in_thread):
    lock = host.client().lock("x")
    with lock.acquire() as held:
        with pytest.raises(dlm.NotHeld):
            in_thread(lambda: lock.acquire(blocking=False) or lock.release()).outcome()
        assert held.valid


@pytest.mark.parametrize("timeout", [timedelta(seconds=30), Decimal("30.5"), float("inf")])
def test_arguments_whose_meaning_is_clear(host, timeout):
    with host.client().lock("x", mode="ex", timeout=timeout) as held:
        held.value = "größer"
        assert (held.mode, held.value) == (dlm.Mode.EX, "größer".encode())


def test_a_client_needs_no_daemon_until_it_is_used(tmp_path):
    locks = dlm.Client(tmp_path / "not-installed/none")
    lock = locks.lock("x")
    assert (locks.state, locks.closed) == ("offline", False)
    for use in (lock.acquire, lambda: dlm.connect(tmp_path / "none")):
        with pytest.raises(dlm.NotConnected, match="start vsyncd"):
            use()
    with pytest.raises(dlm.NotConnected, match="not an address of vsyncd"):
        dlm.connect("redis://localhost", patience=float("inf"))


@pytest.mark.parametrize("amount", [float("nan"), 2.1, "1", 10**2000], ids=["nan", "fraction", "text", "too long"])
def test_a_refused_addition_leaves_the_counter_usable(host, amount):
    with host.client().counter("n") as counter, host.client().counter("n") as other:
        with pytest.raises(dlm.InvalidRequest if isinstance(amount, int) else TypeError):
            counter.add(amount)
        assert other.add(1, LONG_S) == 1
        assert other.delete(LONG_S)


@pytest.mark.timing
@pytest.mark.parametrize("timeout", [0, 1e-6, 0.001])
def test_a_short_time_out_gets_what_a_try_gets(host, timeout):
    locks, name = host.client(), f"x{timeout}"
    with locks.semaphore(name, 2, timeout) as permit, locks.election(name).campaign(timeout) as term:
        assert (permit.valid, term.valid) == (True, True)
        locks.barrier(name, 1).wait(timeout)


def test_an_exit_stack_releases(host):
    locks = host.client()
    with contextlib.ExitStack() as stack:
        stack.enter_context(locks.lock("x"))
        stack.push(locks.acquire("y"))
    host.assert_free("x")
    host.assert_free("y")


def test_one_async_client_serves_one_event_loop_after_another(host):
    locks = dlm.AsyncClient(host.address())

    @locks.synchronized("x", timeout=LONG_S, held_as="held")
    async def fence(held):
        return held.fence

    assert asyncio.run(fence()) < asyncio.run(fence())
    held = asyncio.run(locks.acquire("y"))
    for _ in range(2):
        with pytest.raises(dlm.SessionLost, match="'y'"):
            asyncio.run(fence())
    assert not held.valid
    assert asyncio.run(fence())
    asyncio.run(locks.close())


@in_loop
async def test_tasks_have_barriers_counters_and_reentrant_locks(host):
    async def party():
        lock = locks.lock("x", reentrant=True)
        async with lock as outer, lock as inner:
            assert (inner is outer, lock.count) == (True, 2)
            await counter.add()
        await locks.barrier("b", 3).wait(LONG_S)
        return await counter.value

    async with dlm.AsyncClient(host.address()) as locks, locks.counter("n") as counter:
        assert await asyncio.gather(party(), party(), party()) == [3, 3, 3]
        assert await counter.delete(LONG_S)


def test_tasks_have_all_methods_of_threads():
    missing = {name for name in set(dir(dlm.Client)) - set(dir(dlm.AsyncClient)) if not name.startswith("_")}
    assert not missing
