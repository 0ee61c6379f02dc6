"""Registries and shards for tasks. Their logic and their manuals are in ``dlm.recipes``."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from dlm.client.aio.held import AsyncHeld
from dlm.client.aio.lock import AsyncBlock
from dlm.client.aio.recipes import AsyncTermEnd
from dlm.client.session.flows import Claims, async_call
from dlm.recipes.registry import Members, RegistrationBase, RegistryBase
from dlm.recipes.shards import Owners, Serve, ShardBase, ShardsBase, as_failure


class AsyncRegistration(RegistrationBase, AsyncBlock["AsyncRegistration"]):
    """The asyncio version of :class:`~dlm.Registration`. It lasts for an ``async with`` block."""

    update = RegistrationBase._update

    async def _enter(self, claims: Claims) -> AsyncRegistration:
        return await self._begin(claims)

    async def _exit(self, value: object, error: BaseException | None) -> None:
        await self._inside().end()


class AsyncRegistry(RegistryBase[AsyncRegistration]):
    """The asyncio version of :class:`~dlm.Registry`, returned by :meth:`dlm.AsyncClient.registry`."""

    _registration_class = AsyncRegistration
    members = async_call(RegistryBase._members)

    async def watch(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the data of each registration by its id, at once and after each change.

        Use it with ``async for``. See :meth:`dlm.Registry.watch` for the details and the exceptions.
        """
        members = Members(self)
        try:
            while True:
                yield await members.next()
        finally:
            members.claims._abandon()


class AsyncShard(ShardBase[AsyncHeld]):
    """The asyncio version of :class:`~dlm.Shard`. :meth:`dlm.AsyncShards.run` passes it to ``serve``."""

    @property
    def ending(self) -> AsyncTermEnd:
        """An event that is set when the shard moves, or is lost or suspended. ``serve`` is then cancelled."""
        return AsyncTermEnd(self, self._ending)


class AsyncShards(ShardsBase[AsyncShard]):
    """The asyncio version of :class:`~dlm.Shards`, returned by :meth:`dlm.AsyncClient.shards`."""

    _shard_class = AsyncShard
    owners = async_call(ShardsBase._owners)
    _run_worker = async_call(ShardsBase[AsyncShard]._run)

    async def run(self, serve: Callable[[AsyncShard], Awaitable[object]], data: object = None) -> None:
        """Take this worker's share of the shards, and await ``serve(shard)`` for each, until the worker stops.

        Each call has a task of its own, which is cancelled when the shard moves, or is lost or suspended. The shard
        moves only when that task has finished its clean-up. The worker stops gracefully after
        :meth:`~dlm.AsyncShards.stop`, or when this call is cancelled. See :meth:`dlm.Shards.run` for the details
        and the exceptions.
        """
        await self._run_worker(serve, data)

    async def _call(self, serve: Serve, shard: AsyncShard) -> None:
        """The seat waits for the end of ``serve``, whoever cancels either, so it never releases the lock earlier.

        ``serve`` needs a task of its own, because its cancellations cannot be told from those of the seat.
        """

        async def call() -> None:
            if not inspect.isawaitable(work := serve(shard)):
                raise TypeError(f"serve must be a coroutine function, but {serve!r} has returned {work!r}")
            await work

        task, is_cancelled = asyncio.create_task(call()), False
        shard._on_ending = task.cancel
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError:  # as when the event loop ends
                is_cancelled = True
                if not task.cancelling():
                    shard._end()
        shard._on_ending, failure = None, None if task.cancelled() else task.exception()
        if is_cancelled:
            raise asyncio.CancelledError
        if failure is not None:
            raise as_failure(failure)
        if task.cancelled() and not shard._ending.is_set:
            raise RuntimeError("serve() was cancelled, or has awaited something that was")

    async def watch(self) -> AsyncIterator[dict[int, Any]]:
        """Yield the data of each shard's owner by the shard's number, at once and after each change.

        Use it with ``async for``. See :meth:`dlm.Registry.watch` for the details and the exceptions.
        """
        owners = Owners(self)
        try:
            while True:
                yield await owners.next()
        finally:
            owners.claims._abandon()
