"""A program that uses every feature in each round, under a name that it uses only once, and leaves nothing behind.

``python -m tests.lab.locks.soak.rounds threads|tasks URL LABEL`` prints a line for each round. It exits with a
traceback at the first error, and with 0 when its input is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import select
import sys
from collections.abc import Iterable, Iterator

import dlm
import vsync

VALUE_BYTES = 20_000  #: more than the tail of a log holds, so that each write becomes a block
KEYS = 50  #: of the dictionary that lasts


def use_threads(url: str, label: str, numbers: Iterable[int]) -> None:
    """Make these rounds with the library for threads."""
    with (
        dlm.Client(url) as locks,
        vsync.connect(url) as client,
        locks.dictionary(label) as lasting,
        lasting.watch() as slow,
    ):
        next(slow)  # and never again, so that it collects the net changes of the whole run
        for number in numbers:
            name = f"{label}/{number}"
            _use_locks(locks, name)
            _use_facts(locks, name)
            _use_groups(client, name)
            _use_guards(locks, lasting, name)
            _use_prefixes(lasting, name)
            locks.counter(label).add()
            lasting[number % KEYS] = os.urandom(VALUE_BYTES)
            with dlm.Client(url) as brief:
                brief.acquire(f"{name}/left")
            with (
                vsync.connect(url) as brief_client,
                vsync.ReplicatedDict(brief_client, f"{label}-visited") as visited,
            ):
                visited["round"] = number


def _use_locks(locks: dlm.Client, name: str) -> None:
    with locks.lock(name, max_hold=600) as held, locks.semaphore(name, 3), locks.all(f"{name}/1", f"{name}/2"):
        held.renew()
    with locks.election(name).campaign():
        next(locks.election(name).changes())
    locks.barrier(name, 1).wait()
    with contextlib.suppress(dlm.LockTimeout):
        locks.barrier(f"{name}/incomplete", 2).wait(0.001)
    with locks.barrier(f"{name}/double", 1):
        pass


def _use_facts(locks: dlm.Client, name: str) -> None:
    locks.counter(name).add()
    locks.counter(name).delete()
    locks.once_per(f"{name}/job", 60, lambda _: None)
    locks.reset_once(f"{name}/job")


def _use_guards(locks: dlm.Client, lasting: dlm.ReplicatedDict, name: str) -> None:
    with locks.lock(name) as held, lasting.guarded(held) as mine:
        mine["guarded"] = mine.get("guarded", 0) + 1
    with locks.all(f"{name}/1", f"{name}/2") as both, lasting.guarded(both) as mine:
        mine.modify("guarded", lambda count: count + 1)
    with locks.semaphore(name, 3) as permit, lasting.guarded(permit) as mine:
        mine.commit({"permit": name})


def _use_prefixes(lasting: dlm.ReplicatedDict, name: str) -> None:
    """One watch is closed, and the other one is dropped."""
    prefix = f"{name}/"
    entries = {f"{prefix}{number}": number for number in range(3)}
    with lasting.watch(prefix) as watch:
        assert next(watch) == {}
        assert lasting.commit(entries, expect=dict.fromkeys(entries, dlm.MISSING))
        assert next(watch) == next(lasting.watch(prefix)) == lasting.copy(prefix) == entries
        lasting.clear(prefix)


def _use_groups(client: vsync.Client, name: str) -> None:
    with client.watch(f"{name}/group"), client.join(f"{name}/group") as group:
        group.send(b"hello")
    with vsync.ReplicatedDict(client, name) as dictionary:
        dictionary["key"] = bytes(VALUE_BYTES)
    vsync.delete_state(client, name)


async def use_tasks(url: str, label: str, numbers: Iterable[int]) -> None:
    """Make these rounds with the library for asyncio, where calls meet and are cancelled."""
    async with dlm.AsyncClient(url) as locks, locks.dictionary(f"{label}-lasting") as lasting:
        for number in numbers:
            name = f"{label}/{number}"
            async with dlm.AsyncClient(url) as brief, brief.lock(name), brief.semaphore(name, 1):
                waiters = asyncio.gather(locks.acquire(name), locks.semaphore(name, 1).acquire())
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(waiters, 0.005)
            async with await locks.election(name).campaign():
                await asyncio.gather(*[locks.barrier(name, 2).wait() for _ in range(2)])
            await _use_dictionary(locks, lasting, name)
            await locks.counter(name).add()
            await locks.counter(name).delete()
            async with vsync.AsyncClient(url) as client, vsync.AsyncReplicatedDict(client, label) as visited:
                await visited.set("round", number)


async def _use_dictionary(locks: dlm.AsyncClient, lasting: dlm.AsyncReplicatedDict, name: str) -> None:
    prefix = f"{name}/"
    key = f"{prefix}key"
    async with lasting.watch(prefix) as watch, locks.lock(name) as held, lasting.guarded(held) as mine:
        assert await anext(watch) == {}
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.001)
        assert await mine.commit({key: 0}, expect={key: dlm.MISSING})
        await asyncio.gather(*[mine.modify(key, lambda count: count + 1) for _ in range(2)])
        assert await anext(watch) == await anext(lasting.watch(prefix)) == {key: 2}
        await mine.clear(prefix)


def _until_input_is_closed() -> Iterator[int]:
    for number in itertools.count():
        yield number
        print(number, flush=True)
        if select.select([sys.stdin], [], [], 0)[0]:
            return


if __name__ == "__main__":
    library, url, label = sys.argv[1:]
    if library == "threads":
        use_threads(url, label, _until_input_is_closed())
    else:
        asyncio.run(use_tasks(url, label, _until_input_is_closed()))
