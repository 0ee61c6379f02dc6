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
from dlm.recipes.shards import Owners, Serve, ShardBase, ShardsBase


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
        """``serve`` runs in the seat's task, so the seat cannot release the lock earlier, whoever cancels it."""
        task = asyncio.current_task()
        assert task is not None
        if not inspect.isawaitable(work := serve(shard)):
            raise TypeError(f"serve must be a coroutine function, but {serve!r} has returned {work!r}")
        cancels: list[bool] = []
        shard._on_ending = lambda: cancels.append(task.cancel())
        try:
            await work
        except asyncio.CancelledError as error:
            if not task.cancelling():
                raise RuntimeError("serve() has awaited something that was cancelled") from error
        finally:
            shard._on_ending = None
            for _ in cancels:
                task.uncancel()
            if task.cancelling():  # by others, as when the event loop ends
                raise asyncio.CancelledError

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
