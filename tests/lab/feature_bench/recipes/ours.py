"""The recipes of ``dlm`` and ``vsync``. Each is written once, as a coroutine that suspends only under asyncio."""

from __future__ import annotations

import asyncio
import os
import random
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from typing import Any

import dlm
import vsync
from tests.lab.feature_bench.callers import VALUE, WAIT_S, Caller
from tests.lab.feature_bench.loads import ADDRESS, GROUP, KEYS, VALUE_BYTES
from tests.lab.feature_bench.receipts import Receipts
from tests.lab.feature_bench.recipes.tooz_groups import ToozGroups

PERIOD_S = 60


async def done(result: Any) -> Any:
    """Return the result of a call of either client."""
    return await result if hasattr(result, "__await__") else result


class Ours:
    """A program with one client for locks and one for groups. ``target`` is an address or an embedded node."""

    def __init__(self, target: Any, is_async: bool) -> None:
        self._target, self._is_async = target, is_async
        self._client: Any = dlm.AsyncClient if is_async else dlm.Client

    async def open(self) -> None:
        """Connect, and wait until the cluster grants locks."""
        self._locks, self._groups = self._client(self._target), self._target
        await done((await done(self._locks.acquire("first", timeout=WAIT_S))).release())
        if isinstance(self._target, str):
            self._groups = await self._connect()

    async def lock(self, caller: Caller) -> None:
        while await done(caller.again()):
            held = await done(self._locks.acquire(*caller.names(), timeout=WAIT_S))
            await done(held.release(wait=True))

    async def contend(self, caller: Caller) -> None:
        await self.read_or_write(caller, 1)

    async def read_or_write(self, caller: Caller, writes: float) -> None:
        while await done(caller.again()):
            mode = dlm.Mode.EX if random.random() < writes else dlm.Mode.PR
            held = await done(self._locks.acquire(caller.name, mode, timeout=WAIT_S))
            await done(caller.hold())
            await done(held.release(wait=True))

    async def try_lock(self, caller: Caller) -> None:
        while await done(caller.again()):
            assert await done(self._locks.try_lock(caller.name)) is None

    async def keep_locked(self, caller: Caller, mode: dlm.Mode = dlm.Mode.EX) -> None:
        held = await done(self._locks.acquire(caller.name, mode, timeout=WAIT_S))
        await done(caller.stay())
        await done(held.release(wait=True))

    async def keep_replicated(self, caller: Caller) -> None:
        await self.keep_locked(caller, dlm.Mode.NL)

    async def convert(self, caller: Caller) -> None:
        held = await done(self._locks.acquire(caller.name, dlm.Mode.PR, timeout=WAIT_S))
        while await done(caller.again()):
            await done(held.convert(dlm.Mode.EX, timeout=WAIT_S))
            await done(held.convert(dlm.Mode.PR, timeout=WAIT_S))
        await done(held.release(wait=True))

    async def update_value(self, caller: Caller) -> None:
        while await done(caller.again()):
            held = await done(self._locks.acquire(caller.name, timeout=WAIT_S))
            held.value = b"%d" % (int(held.value or 0) + 1)
            await done(held.release(wait=True))

    async def lock_all(self, caller: Caller, count: int) -> None:
        while await done(caller.again()):
            held = await done(self._locks.acquire_all(*caller.names(count), timeout=WAIT_S))
            await done(held.release(wait=True))

    async def connect_and_lock(self, caller: Caller) -> None:
        while await done(caller.again()):
            locks = self._client(self._target)
            await done((await done(locks.acquire(*caller.names(), timeout=WAIT_S))).release(wait=True))
            await done(locks.close())

    async def semaphore(self, caller: Caller, permits: int) -> None:
        semaphore = self._locks.semaphore(caller.name, permits)
        while await done(caller.again()):
            permit = await done(semaphore.acquire(timeout=WAIT_S))
            await done(caller.hold())
            await done(permit.release(wait=True))

    async def leave_one_permit(self, caller: Caller, permits: int) -> None:
        semaphore = self._locks.semaphore(caller.name, permits)
        taken = [await done(semaphore.acquire(timeout=WAIT_S)) for _ in range(permits - 1)]
        await done(caller.stay())
        for permit in taken:
            await done(permit.release(wait=True))

    async def barrier(self, caller: Caller, parties: int) -> None:
        barrier = self._locks.barrier(caller.name, parties, WAIT_S)
        while await done(caller.again()):
            await done(barrier.wait())

    async def campaign(self, caller: Caller) -> None:
        election = self._locks.election(caller.name)
        while await done(caller.again()):
            term = await done(election.campaign(timeout=WAIT_S))
            await done(caller.hold())
            await done(term.resign())

    async def lead(self, caller: Caller) -> None:
        term = await done(self._locks.election(caller.name).campaign(timeout=WAIT_S))
        await done(caller.stay())
        await done(term.resign())

    async def ask_for_leader(self, caller: Caller) -> None:
        election = self._locks.election(caller.name)
        while await done(caller.again()):
            assert await done(election.leader())

    async def register(self, caller: Caller, observers: int) -> None:
        registry = self._locks.registry(caller.name)
        with closing(Receipts(caller, observers)) as receipts:
            receipts.listen()
            while await done(caller.again()):
                if self._is_async:
                    async with registry.register(ADDRESS, WAIT_S):
                        receipts.wait()
                else:
                    with registry.register(ADDRESS, WAIT_S):
                        receipts.wait()
                receipts.wait()

    async def observe(self, caller: Caller, observers: int) -> None:
        async with AsyncExitStack() as stack:
            receipts = stack.enter_context(closing(Receipts(caller, observers)))
            for _ in range(observers):
                locks = self._client(self._target)
                await self._follow(stack, locks.registry(caller.name).watch(), receipts.note_change, locks)
            await done(caller.stay())

    async def send(self, caller: Caller, count: int) -> None:
        group = await done(self._groups.join(caller.name))
        while await done(caller.again()):
            for _ in range(count):
                await done(group.send(VALUE))
            for _ in range(count):
                await _next_message(group)
        await done(group.send(b""))
        await done(group.leave())

    async def listen(self, caller: Caller, count: int) -> None:
        group = await done(self._groups.join(caller.name))
        caller.ready.set_result(None)
        while await _next_message(group):
            pass
        await done(group.leave())

    async def once_per(self, caller: Caller, periods_per_call: int) -> None:
        def clock() -> float:
            return PERIOD_S * (1_000_000 + caller.operations * periods_per_call)

        job = done if self._is_async else id
        await done(self._locks.once_per(caller.name, PERIOD_S, job, clock=lambda: clock() - PERIOD_S))
        while await done(caller.again()):
            await done(self._locks.once_per(caller.name, PERIOD_S, job, clock=clock))

    async def count(self, caller: Caller) -> None:
        counter = self._locks.counter(caller.name)
        while await done(caller.again()):
            caller.turn.record.numbers.append(await done(counter.add()))

    async def read_counter(self, caller: Caller) -> None:
        counter = self._locks.counter(caller.name)
        await done(counter.add())
        while await done(caller.again()):
            assert await done(counter.value) == 1

    async def create_counters(self, caller: Caller, first: int, stop: int) -> None:
        while await done(caller.again()):
            for name in caller.counters(first, stop):
                await done(self._locks.counter(name).add())

    async def count_any(self, caller: Caller, count: int) -> None:
        while await done(caller.again()):
            assert await done(self._locks.counter(caller.any_counter(count)).add()) > 1

    async def write(self, caller: Caller, size: int = VALUE_BYTES, keys: int = KEYS) -> None:
        value = os.urandom(size)
        async with self._dictionary(self._groups, caller) as shared:
            while await done(caller.again()):
                await done(shared.set(random.randrange(keys), value))

    write_to_all = write

    async def follow(self, caller: Caller) -> None:
        async with self._dictionary(self._groups, caller):
            await done(caller.stay())

    async def read(self, caller: Caller) -> None:
        async with self._dictionary(self._groups, caller) as shared:
            await done(shared.set(0, VALUE))
            while await done(caller.again()):
                assert await done(shared.get(0)) == VALUE

    async def commit(self, caller: Caller, count: int) -> None:
        keys = [f"{caller.name}/{number}" for number in range(count)]
        old, new = ({key: os.urandom(VALUE_BYTES) for key in keys} for _ in range(2))
        async with self._dictionary(self._groups, caller) as shared:
            await done(shared.update(old))
            while await done(caller.again()):
                assert await done(shared.commit(new, expect=old))
                old, new = new, old

    async def modify(self, caller: Caller) -> None:
        async with self._dictionary(self._groups, caller) as shared:
            while await done(caller.again()):
                number = await done(shared.modify(caller.name, lambda old: old + 1, default=0))
                caller.turn.record.numbers.append(number)

    async def fill_prefixes(self, caller: Caller, groups: int) -> None:
        async with self._dictionary(self._groups, caller) as shared:
            while await done(caller.again()):
                for prefix in map(caller.prefix, range(groups)):
                    await done(shared.update({f"{prefix}{number}": VALUE for number in range(GROUP)}))

    async def read_prefix(self, caller: Caller, groups: int) -> None:
        async with self._dictionary(self._groups, caller) as shared:
            while await done(caller.again()):
                assert len(await done(shared.copy(caller.prefix(random.randrange(groups))))) == GROUP

    async def notify(self, caller: Caller, members: int) -> None:
        with closing(Receipts(caller, members)) as receipts:
            receipts.listen()
            async with self._dictionary(self._groups, caller) as shared:
                while await done(caller.again()):
                    await done(shared.set(caller.name, caller.operations))
                    receipts.wait()

    async def await_changes(self, caller: Caller, members: int) -> None:
        def on_change(key: object, old: object, new: object) -> None:
            if key == caller.name:  # a new member is also told of the entries of earlier turns
                receipts.note_change()

        async with AsyncExitStack() as stack:
            receipts = stack.enter_context(closing(Receipts(caller, members)))
            for _ in range(members):
                await self._new_member(stack, caller, on_change)
            await done(caller.stay())

    async def watch_as_members(self, caller: Caller, members: int, watches: int = 1) -> None:
        async with AsyncExitStack() as stack:
            receipts = stack.enter_context(closing(Receipts(caller, members * watches)))
            for _ in range(members):
                shared = await self._new_member(stack, caller)
                for _ in range(watches):
                    await self._follow(stack, shared.watch(caller.name), receipts.note_change)
            await done(caller.stay())

    async def watch_one_copy(self, caller: Caller, watches: int) -> None:
        await self.watch_as_members(caller, 1, watches)

    async def _follow(
        self, stack: AsyncExitStack, watch: Any, on_batch: Callable[[], None], client: Any = None
    ) -> None:
        """Read the first batch, and leave the others to a thread or a task.

        ``stack`` closes the watch, or else its ``client``.
        """
        endings = (dlm.NotConnected,) if client else ()

        async def in_task() -> None:
            with suppress(*endings):
                async for _ in watch:
                    on_batch()

        def in_thread() -> None:
            with suppress(*endings):
                for _ in watch:
                    on_batch()

        if self._is_async:
            await anext(watch)
            stack.push_async_callback(done, asyncio.create_task(in_task()))
        else:
            next(watch)
            (thread := threading.Thread(target=in_thread, daemon=True)).start()
            stack.callback(thread.join)
        stack.push_async_callback(_close, client or watch)

    async def _new_member(self, stack: AsyncExitStack, caller: Caller, on_change: Any = None) -> Any:
        """Open the dictionary of the row on a connection of its own."""
        client = await self._connect()
        stack.push_async_callback(_close, client)
        return await stack.enter_async_context(self._dictionary(client, caller, on_change))

    async def _connect(self) -> Any:
        return await vsync.AsyncClient(self._target).open() if self._is_async else vsync.connect(self._target)

    @asynccontextmanager
    async def _dictionary(self, client: Any, caller: Caller, on_change: Any = None) -> AsyncIterator[Any]:
        """Open the dictionary of the row, and wait until it is up to date."""
        kind: Any = vsync.AsyncReplicatedDict if self._is_async else vsync.ReplicatedDict
        shared = kind(client, caller.row, on_change=on_change)
        if self._is_async:
            await shared.open()
        await done(shared.get(0, timeout=WAIT_S))
        yield shared
        await _close(shared)


class OursWithTooz(Ours, ToozGroups):
    """tooz needs threads and the address of a daemon."""

    def __init__(self, url: str) -> None:
        super().__init__(url, is_async=False)
        self._tooz_url = url.replace("unix://", "vsync://")


async def _close(opened: Any) -> None:
    await done(opened.close())


async def _next_message(group: Any) -> bytes:
    while not isinstance(event := await done(group.receive(WAIT_S)), vsync.Message):
        pass
    return event.data
