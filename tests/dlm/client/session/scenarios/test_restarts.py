"""A client lives on while its node dies, restarts, stands still or has no majority."""

import asyncio
import contextlib
import math
import queue
import threading
import time

import pytest

import dlm
from tests.dlm.client.session.scenarios.hosts import LONG_S
from tests.in_loop import in_loop
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live]

#: A single daemon grants nothing for the keep time after a crash, and no test here needs a lock to be kept.
KEEP_MS = 1000


def test_01_lock_objects_decorators_and_lockspaces_work_after_a_restart(host):
    locks = host.client()
    space, as_before = locks.space("jobs"), host.client(reconnect=False).open()
    lock, double = space.lock("x", timeout=LONG_S), locks.synchronized("f/{n}")(lambda n: 2 * n)
    with lock as first:
        pass
    host.restart()
    assert (locks.state, locks.closed) == ("offline", True)
    with lock as second:
        assert second.fence > first.fence
    assert (double(2), locks.closed) == (4, False)
    with pytest.raises(dlm.NotConnected):
        as_before.acquire("x")


def test_02_a_block_whose_lock_is_lost_gets_no_other_lock(host, in_thread):
    locks = host.client()
    with pytest.raises(dlm.LockLost, match="daemon exited"), locks.lock("a") as held:
        host.restart()
        with pytest.raises(dlm.SessionLost, match="'a'") as lost:
            locks.acquire("b")
        assert lost.value.handles == (held,)
        in_thread(lambda: locks.acquire("b", timeout=0, cache=False).release()).outcome()  # it is in no block
    locks.acquire("b", timeout=LONG_S).release()


def test_03_a_lost_handle_stops_all_threads_until_it_is_looked_at(host, in_thread):
    locks = host.client()
    held = locks.acquire("a")
    host.restart()
    for ask in (locks.acquire, locks.acquire_all, lambda name: locks.semaphore(name, 1).acquire()):
        with pytest.raises(dlm.SessionLost):
            in_thread(lambda ask=ask: ask("b")).outcome()
    assert not held.valid
    locks.acquire("b", timeout=LONG_S).release()


def test_the_loss_of_a_dropped_handle_is_reported_once(host):
    locks = host.client()
    assert locks.try_lock("a")
    host.restart()
    with pytest.raises(dlm.SessionLost, match="'a'") as lost:
        locks.acquire("b")
    locks.acquire("b", timeout=LONG_S).release()
    assert "release its handle" not in str(lost.value)
    assert [(held.name, held.valid) for held in lost.value.handles] == [(b"a", False)]


def test_04_on_lost_returns_before_anything_new_is_granted(host, in_thread):
    locks, events, go = host.client(), [], threading.Event()
    locks.acquire("a", on_lost=lambda _, reason: go.wait(LONG_S) and events.append(reason))
    host.restart()
    asking = in_thread(lambda: locks.acquire("b").release() or events.append("granted"))
    until(lambda: locks._watch.called.listeners, "a wait for the callback")
    go.set()
    asking.outcome()
    assert events == ["daemon_gone", "granted"]


def test_04_on_lost_may_take_its_lock_again(host):
    locks, again = host.client(patience=LONG_S), []
    for name in "ab":
        locks.acquire(name, on_lost=lambda held, _: again.append(locks.acquire(held.name)))
    host.restart()
    until(lambda: sorted(held.name for held in again) == [b"a", b"b"], "both locks, in any order")


def test_05_a_late_release_does_not_hit_the_new_lock(host):
    locks = host.client()
    old = locks.acquire("x")
    host.restart()
    assert old.lost.reason == "daemon_gone"
    with locks.lock("x", timeout=LONG_S):
        with pytest.raises(dlm.LockLost):
            old.release(wait=True)
        assert host.client().try_lock("x") is None


def test_06_with_a_patience_of_0_a_waiting_request_ends_with_its_node(hosts, in_thread):
    holder = hosts.client("b").lock("x")
    held = holder.acquire()
    asking = in_thread(lambda: hosts.client(patience=0).acquire("x"))
    hosts.wait_for_waiters("x")
    hosts.kill()
    with pytest.raises(dlm.NotConnected):
        asking.outcome()
    until(lambda: holder.contenders() == (), "an empty queue")
    held._abandon()


def test_07_with_patience_it_lines_up_again_at_the_end(hosts, in_thread):
    held = hosts.client("b").acquire("x")
    first = in_thread(lambda: hosts.client(patience=LONG_S).acquire("x"))
    hosts.wait_for_waiters("x")
    second = in_thread(lambda: hosts.client("c").acquire("x"))
    hosts.wait_for_waiters("x", 2)
    hosts.restart()
    hosts.wait_for_waiters("x", 2)
    held._abandon()
    second.outcome()._abandon()
    assert first.outcome().fence > second.outcome().fence


def test_07_its_time_out_counts_from_the_call(host, in_thread, monkeypatch):
    locks, limits, real = host.client(patience=math.inf).open(), [], dlm.client.session.session.Session.request

    def request(session, verb, args, *reply):
        if verb == "lock" and session.connection is locks._connection:
            limits.append(args["timeout_us"] / 1e6)
        return real(session, verb, args, *reply)

    monkeypatch.setattr(dlm.client.session.session.Session, "request", request)
    held = host.client().acquire("x")
    asking = in_thread(lambda: locks.acquire("x", timeout=100))
    host.wait_for_waiters("x")
    host.kill()
    began = time.monotonic()
    with pytest.raises(dlm.LockTimeout) as late:
        locks.acquire("y", timeout=0.3)
    away = time.monotonic() - began
    host.start()
    assert asking.outcome().fence > held.fence
    assert late.value.reason == "no_daemon"
    assert limits[-1] <= 100 - away


def test_08_a_silent_node_is_not_taken_for_a_holder(host, in_thread):
    locks = host.client().open()
    with host.paused():
        listing = in_thread(locks.ls)
        with pytest.raises(dlm.NotConnected, match="does not answer"):
            locks.try_lock("x")
        with pytest.raises(dlm.LockTimeout, match="does not answer") as late:
            locks.acquire("x", timeout=0.1)
        with pytest.raises(dlm.NotConnected, match="does not answer"):
            listing.outcome()
    assert late.value.reason == "no_daemon"
    locks.acquire("x", timeout=LONG_S)._abandon()  # the two requests were withdrawn


def test_09_a_node_is_back_without_a_majority(hosts, in_thread):
    locks = hosts.client(patience=LONG_S).open()
    for name in "abc":
        hosts.kill(name)
    hosts.start("a")
    with pytest.raises(dlm.NoQuorum):
        locks.try_lock("x")
    with pytest.raises(dlm.LockTimeout) as late:
        locks.acquire("x", timeout=0.1)
    assert (late.value.reason, locks.state) == ("no_quorum", "suspended")
    asking = in_thread(lambda: locks.acquire("x"))
    hosts.heal()
    assert asking.outcome().wait_valid(LONG_S)


def test_10_a_lease_runs_out_and_comes_back(host):
    locks, reasons = host.client(), []
    held = locks.acquire("x", on_lost=lambda _, reason: reasons.append(reason))
    fence = held.fence
    with host.paused():
        until(lambda: reasons, "on_lost")
        assert (held.suspended, locks.state) == (True, "suspended")
    assert held.wait_valid(LONG_S)
    assert (held.fence, reasons) == (fence, ["lease"])


def test_11_a_cached_lock_of_a_former_generation_is_requested_anew(hosts):
    lock = hosts.client().lock("x", timeout=LONG_S, cache=True)
    lock.acquire().release()
    with hosts.paused():
        between = hosts.client("b").acquire("x", timeout=LONG_S)
        between._abandon()
    assert lock.acquire().fence > between.fence


def test_12_a_counter_adds_once_or_not_at_all(hosts, in_thread):
    sums = []

    def count():
        with hosts.client(patience=0).counter("n") as counter:
            while True:
                sums.append(counter.add())

    with hosts.client("b").counter("n") as witness:
        counting = in_thread(count)
        until(lambda: len(sums) > 10, "counting")
        hosts.kill()
        with pytest.raises(dlm.NotConnected):
            counting.outcome()
        assert witness.add(0, LONG_S) in (len(sums), len(sums) + 1)


def test_13_a_multi_lock_is_lost_and_requested_anew_as_one(host, in_thread):
    losses = []
    held = host.client().acquire_all("a", "b", on_lost=lambda *loss: losses.append(loss))
    asking = in_thread(lambda: host.client(patience=LONG_S).acquire_all("a", "b"))
    host.wait_for_waiters("a")
    host.restart()
    assert [part.valid for part in (*held, *asking.outcome())] == [False, False, True, True]
    assert losses == [(held, "daemon_gone")]


def test_14_a_semaphore_never_has_more_valid_permits_than_it_may(hosts, in_thread):
    semaphore, other = hosts.client().semaphore("s", 2), hosts.client("b").semaphore("s", 2)
    old = [semaphore.acquire(), semaphore.acquire()]
    asking = in_thread(lambda: (other.acquire(), [permit.valid for permit in old]))
    hosts.wait_for_waiters("s/permits")
    hosts.restart()
    assert asking.outcome()[1] == [False, False]
    new = semaphore.acquire(LONG_S)
    assert new.number != asking.outcome()[0].number
    assert semaphore.try_acquire() is None


def test_15_a_term_is_lost_before_the_next_begins(hosts, in_thread):
    with contextlib.closing(iter(hosts.client(patience=LONG_S).election("e", "a"))) as terms:
        first = next(terms)
        rival = in_thread(lambda: (hosts.client("b").election("e", "b").campaign(), first.valid))
        hosts.wait_for_waiters("e/leader")
        hosts.restart()
        second, both_led = rival.outcome()
        assert not both_led
        second._abandon()
        assert first.fence < second.fence < next(terms).fence


def test_25_on_state_follows_the_losses_and_may_take_a_lock(host):
    locks, events = host.client(), queue.Queue()
    locks.acquire("a", on_lost=lambda *_: events.put("lost"))

    @locks.on_state
    def changed(state, reason):
        if state == "open":
            locks.acquire("x", timeout=LONG_S).release()
        if state != "suspended":
            events.put(state)

    assert events.get(timeout=LONG_S) == "open"
    host.restart()
    assert [events.get(timeout=LONG_S) for _ in range(3)] == ["lost", "offline", "open"]
    locks.close()
    assert events.get(timeout=LONG_S) == "closed"


@in_loop
async def test_tasks_learn_of_their_loss_and_line_up_again(host):
    async with dlm.AsyncClient(host.address(), patience=LONG_S) as locks:
        with pytest.raises(dlm.LockLost):
            async with locks.lock("a") as first:
                asking = asyncio.create_task(locks.acquire("a"))
                await asyncio.to_thread(host.wait_for_waiters, "a")
                host.restart()
                with pytest.raises(dlm.SessionLost):
                    await locks.acquire("b")
        async with await asking as second:
            assert second.fence > first.fence


@in_loop
async def test_a_loop_that_did_not_run_during_the_restart_needs_no_patience(host):
    async with dlm.AsyncClient(host.address()) as locks:
        host.restart()
        async with locks.lock("a", timeout=LONG_S) as held:
            assert held.valid


@in_loop
async def test_a_coroutine_as_on_lost_ends_before_anything_new_is_granted(host):
    events = []

    async def on_lost(held, reason):
        while not locks._connection.watch.called.listeners:  # until a request waits for it
            await asyncio.sleep(0.002)
        async with locks.lock("its own"):
            events.append(reason)

    async with dlm.AsyncClient(host.address(), patience=LONG_S) as locks:
        held = await locks.acquire("a", on_lost=on_lost)
        host.restart()
        async with locks.lock("b"):
            assert len(events) == 1
        with pytest.raises(dlm.LockLost):
            await held.release()
