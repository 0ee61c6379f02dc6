"""The replicated dictionary for asyncio."""

from __future__ import annotations

import asyncio
from typing import Any, Self

from vsync.client.aio import AsyncClient
from vsync.replication.aio import AsyncReplica
from vsync.replication.calls import plain
from vsync.replication.entries import MISSING, Entries, Key, OnChange, change, change_if

__all__ = ["AsyncReplicatedDict"]


class AsyncReplicatedDict:
    """As ``ReplicatedDict``, in ``async with``; the two can be members of one group. ``on_change`` is no coroutine.
    """

    def __init__(
        self, client: AsyncClient, name: str, *, on_change: OnChange | None = None, permissions: int | None = None
    ) -> None:
        plain(on_change=on_change)
        self._entries = entries = Entries(on_change)
        self._replica = AsyncReplica(
            client, name, apply=entries.apply, save=entries.save, load=entries.load, permissions=permissions
        )

    async def open(self) -> Self:
        """Join the group, as ``async with`` does."""
        await self._replica.open()
        return self

    @property
    def generation(self) -> str:
        """As ``Replica.generation``."""
        return self._replica.generation

    async def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the newest value."""
        await self._replica.sync(timeout)
        return self._entries.get(key, default)

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return the value in this copy at once. It may be outdated, or not here yet."""
        return self._entries.get(key, default)

    async def copy(self, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return all keys with their newest values."""
        await self._replica.sync(timeout)
        return self._entries.copy()

    async def set(self, key: Key, value: Any, *, timeout: float | None = None) -> None:
        """Give a key a value."""
        await self._replica.write(change(key, value), timeout)

    def submit(self, key: Key, value: Any) -> asyncio.Future[bool]:
        """As ``set``, without waiting. The result says whether the key was there."""
        return self._replica.submit(change(key, value))

    async def delete(self, key: Key, *, timeout: float | None = None) -> bool:
        """Remove a key. Return whether it was there."""
        return bool(await self._replica.write(change(key, MISSING), timeout))

    async def compare_and_set(self, key: Key, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Give a key a value if it has the ``expected`` one, and return whether it had. Both may be ``MISSING``."""
        return bool(await self._replica.write(change_if(key, expected, value), timeout))

    async def resume(self, *, timeout: float | None = None) -> None:
        """After ``StateLost``: go on from the best copy that is present, in a new generation."""
        await self._replica.resume(timeout)

    async def close(self) -> None:
        """Leave the group, after the submitted writes. Idempotent."""
        await self._replica.close()

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *details: object) -> None:
        await self._replica.__aexit__(*details)
