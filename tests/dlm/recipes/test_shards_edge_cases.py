"""Workers of shards, when ``serve`` or the caller of ``run`` ends in an unusual way."""

import asyncio
import os
import threading
from contextlib import suppress

import pytest

import dlm
from dlm.recipes import shards as recipe
from tests.waiting import until


@pytest.fixture(autouse=True)
def quick_restart(monkeypatch):
    monkeypatch.setattr(recipe, "RESTART_S", 0.01)


async def fail_in_a_task_group():
    """Before Python 3.13, the group leaves ``cancelling()`` of its task above zero."""

    async def fail():
        raise ValueError("the database is down")

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


async def cancel_itself():
    asyncio.current_task().cancel()
    await asyncio.Future()


@pytest.mark.parametrize("failure", [fail_in_a_task_group, cancel_itself])
def test_an_async_serve_is_restarted_after_a_cancellation_of_its_own(cluster, name, failure):
    calls = []

    async def serve(shard):
        calls.append(shard.number)
        await (failure() if len(calls) == 1 else asyncio.Future())

    async def main():
        shards = cluster.async_client().shards(name, 1)
        worker = asyncio.create_task(shards.run(serve))
        await asyncio.to_thread(until, lambda: len(calls) > 1)
        shards.stop()
        await worker

    asyncio.run(main())
    assert calls == [0, 0]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_serve_in_a_thread_is_restarted_after_any_exception(cluster, name):
    shards, calls = cluster.connect().shards(name, 1), []

    def serve(shard):
        calls.append(shard.number)
        if len(calls) == 1:
            raise asyncio.CancelledError  # as from asyncio.run()
        shard.ending.wait()

    worker = threading.Thread(target=shards.run, args=(serve,), daemon=True)
    worker.start()
    until(lambda: len(calls) > 1)
    shards.stop()
    worker.join()
    assert calls == [0, 0]


def test_an_interrupt_while_seats_start_leaves_no_shard_behind(cluster, name, monkeypatch):
    locks, served, seats = cluster.connect(), [], []
    driver = type(locks._connection.driver())
    spawn = driver.spawn

    def interrupted(self, flow):
        spawn(self, flow)
        if isinstance(getattr(flow, "__self__", None), recipe.Seat):
            seats.append(flow.__self__)
            raise KeyboardInterrupt

    def serve(shard):
        served.append(shard)
        shard.ending.wait()

    monkeypatch.setattr(driver, "spawn", interrupted)
    with suppress(KeyboardInterrupt):
        locks.shards(name, 1).run(serve)
    assert [seat._leaving.is_set for seat in seats] == [True]
    until(lambda: not any(shard.valid for shard in served))


def test_a_shard_that_is_released_late_goes_to_a_paused_worker_only_once(cluster, name):
    """The first worker hands over one of its four surplus shards. The paused one has four requests."""
    owned, slots, is_waiting, wake = {}, threading.Semaphore(0), threading.Event(), threading.Event()
    first = cluster.connect().shards(name, 8)

    def serve(shard):
        owned[shard.number] = shard
        shard.ending.wait()
        slots.acquire()
        del owned[shard.number]

    async def paused():
        second = cluster.async_client().shards(name, 8, max_pause=1)
        worker = asyncio.create_task(second.run(lambda shard: asyncio.Future()))
        contenders, gate = cluster.connect().contenders, f"{name}/shards/permits"
        await asyncio.to_thread(until, lambda: len(contenders(gate) or ()) == 4)
        is_waiting.set()
        wake.wait(60)
        second.stop()
        await worker

    threads = [
        threading.Thread(target=first.run, args=(serve,)),
        threading.Thread(target=asyncio.run, args=(paused(),)),
    ]
    threads[0].start()
    try:
        until(lambda: len(owned) == 8)
        threads[1].start()
        assert is_waiting.wait(60)
        until(lambda: sum(bool(shard.ending) for shard in owned.copy().values()) == 4)
        slots.release()
        until(lambda: len(owned) == 7)
        (number,) = set(range(8)) - owned.keys()
        until(lambda: len(owned) == 8)
        events = cluster.connect().history(f"{name}/shards/permits/{number}").events
        assert sum(event.what == "expired" for event in events) <= 1
    finally:
        wake.set()
        first.stop()
        slots.release(100)
        for thread in threads:
            thread.join()


def test_a_worker_whose_process_purges_its_locks_registers_again(cluster, name):
    locks = cluster.connect()
    shards = locks.shards(name, 1)

    def run():
        with suppress(dlm.DLMError):
            shards.run(lambda shard: shard.ending.wait())

    worker = threading.Thread(target=run, daemon=True)
    worker.start()
    try:
        until(shards.owners)
        locks.purge(1, os.getpid())
        until(shards.owners)
    finally:
        shards.stop()
        worker.join()
