"""An event of one lock costs the same, however many other locks have waiters or callbacks."""

import asyncio
import sys
import threading

import pytest

import dlm
from dlm import Mode
from dlm.client.session.core.lock_record import Record
from tests.dlm.client.loop_fake import LoopFake, opened
from tests.in_loop import in_loop, soon, turns
from tests.waiting import until
from vsync.ipc.reply import Signal

LOCKS = 100
MOST = 15 * LOCKS  #: a quadratic cost is at least 50 per lock


@pytest.fixture
def work(monkeypatch):
    """Has an item for each check of a lock, and for each call of a listener."""
    done, loss_now, notify = [], Record.loss_now, Signal.notify
    monkeypatch.setattr(Record, "loss_now", lambda record: done.append(None) or loss_now(record))
    monkeypatch.setattr(Signal, "notify", lambda signal: done.extend(signal.listeners.copy()) or notify(signal))
    return done


async def happen(event, channel, held):
    if event == "release":
        await held.release()
    else:
        channel.push(event, h=held._serial, reason="broken", mode=Mode.EX.value)


@pytest.mark.parametrize("event", ["release", "lost", "blocking"])
@in_loop
async def test_callbacks_of_tasks_cost_linear_work(work, event):
    async with opened() as (channel, locks):
        told, handles = [], []
        options = dict.fromkeys(["on_lost", "on_blocking"], lambda held, _: told.append(held))
        for number in range(LOCKS):
            handles.append(await locks.acquire(f"r{number}", **options))
            await turns()
        for held in handles:
            await happen(event, channel, held)
            await turns()
        assert told == ([] if event == "release" else handles)
        assert len(work) <= MOST


def test_callbacks_of_threads_cost_linear_work(work, channel, locks):
    told = threading.Semaphore(0)
    handles = [locks.acquire(f"r{number}", on_lost=lambda: told.release()) for number in range(LOCKS)]
    for held in handles:
        channel.push("lost", h=held._serial, reason="broken")
        assert told.acquire(timeout=60)
    assert len(work) <= MOST


# "counts_ended" stands for the pushes that wake everybody.
@pytest.mark.parametrize(
    ("event", "is_burst"), [("release", False), ("lost", False), ("lost", True), ("counts_ended", True)]
)
@in_loop
async def test_tasks_that_await_a_loss_cost_linear_work(work, event, is_burst):
    async with opened() as (channel, locks):
        handles = [await locks.acquire(f"r{number}") for number in range(LOCKS)]
        waiters = [asyncio.create_task(held.wait_lost(None)) for held in handles]
        await turns()
        for held in handles:
            await happen(event, channel, held)
            if not is_burst:
                await turns()
        assert len(work) <= MOST
        if event == "counts_ended":
            channel.end("the daemon has died")
        assert await asyncio.gather(*waiters) == [event != "release"] * LOCKS


def test_threads_that_await_a_loss_cost_linear_work(work, channel, locks, in_thread):
    handles = [locks.acquire(f"r{number}") for number in range(LOCKS)]
    waiters = [in_thread(lambda held=held: held.wait_lost(None)) for held in handles]
    until(lambda: all(held._record.observed for held in handles))
    for held, waiter in zip(handles, waiters, strict=True):
        held.release()
        assert waiter.outcome() is False
    assert len(work) <= MOST


@in_loop
async def test_hold_limits_that_expire_one_after_the_other_cost_linear_work(work):
    async with opened() as (channel, locks):
        told, handles = [], []
        for number in range(LOCKS):
            channel.now += 1000
            handles.append(await locks.acquire(f"r{number}", max_hold=1, on_lost=lambda held, _: told.append(held)))
        for count, held in enumerate(handles, 1):
            channel.now = held._hold_until()
            locks._latest_session.watch._wake()  # as its timer would
            await turns()
            assert told == handles[:count]
        assert len(work) <= MOST


@in_loop
async def test_the_first_push_after_an_eviction_tells_the_holders_of_all_locks():
    async with opened() as (channel, locks):
        told = []
        first, _ = [await locks.acquire(name, on_lost=lambda _, why: told.append(why)) for name in "ab"]
        await turns()
        channel.page = (2, channel.page[1])
        channel.push("lost", h=first._serial, reason="evicted")
        await soon(lambda: told == ["evicted"] * 2)


def test_a_lease_is_still_watched_after_a_signal_handler_has_ended_a_look(monkeypatch):
    async def hold():
        channel = LoopFake()
        locks = dlm.AsyncClient._over(channel, clock_us=lambda: channel.now)
        await locks.acquire("r", on_lost=lambda _, why: told.append(why))
        await turns()
        return channel, locks

    told = []
    with asyncio.Runner() as runner:
        channel, locks = runner.run(hold())
        with monkeypatch.context() as patch, pytest.raises(SystemExit):
            patch.setattr(Record, "loss_now", lambda _: sys.exit())
            locks._connection.notice()
            runner.get_loop().run_forever()
        channel.now = channel.page[1]
        runner.run(soon(lambda: told == ["lease"]))
        runner.run(locks.close())


def test_an_on_lost_that_exits_is_not_called_again_during_the_cleanup():
    async def lose():
        async with opened() as (channel, locks):
            held = await locks.acquire("r", on_lost=lambda: told.append(None) or sys.exit())
            channel.push("lost", h=held._serial, reason="broken")
            try:
                await asyncio.Event().wait()
            finally:
                locks._connection.notice()
                await turns()

    told = []
    with pytest.raises(SystemExit):
        asyncio.run(lose())
    assert len(told) == 1
