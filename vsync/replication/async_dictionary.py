"""The replicated dictionary for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, ItemsView, KeysView, ValuesView
from typing import Any, NoReturn, Self

from vsync.client.aio import AsyncClient, Embedded
from vsync.client.session_groups import FINISH_S
from vsync.helpers.timeouts import countdown
from vsync.replication.aio import AsyncReplica
from vsync.replication.driver.calls import MAX_WRITE, Calls, plain
from vsync.replication.entries import DIGEST_VERSION, MISSING, Entries, Key, OnChange, change, change_if

__all__ = ["AsyncReplicatedDict"]


class AsyncReplicatedDict:
    """As ``ReplicatedDict``, in ``async with``; the two can be members of one group. ``on_change`` is no coroutine.

    ``client`` is an ``AsyncClient`` or an embedded ``Node``. It offers ``await d[key]`` and ``async for key in d``.
    """

    def __init__(
        self,
        client: AsyncClient | Embedded,
        name: str,
        *,
        on_change: OnChange | None = None,
        permissions: int | None = None,
        reconnect: bool = True,
    ) -> None:
        plain(on_change=on_change)
        self._entries = entries = Entries(on_change)
        self._replica = AsyncReplica(
            client,
            name,
            apply=entries.apply,
            save=entries.save,
            load=entries.load,
            permissions=permissions,
            reconnect=reconnect,
            version=DIGEST_VERSION,
        )

    async def open(self) -> Self:
        """Join the group, as ``async with`` does."""
        await self._replica.open()
        return self

    @property
    def generation(self) -> str:
        """As ``Replica.generation``."""
        return self._replica.generation

    @property
    def handed_over(self) -> bool | None:
        """As ``Replica.handed_over``."""
        return self._replica.handed_over

    @property
    def current(self) -> bool:
        """As ``Replica.current``."""
        return self._replica.current

    async def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the newest value."""
        await self._replica.sync(timeout)
        return self._entries.get(key, default)

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return the value in this copy without waiting. It may be outdated, or not here yet.

        Raises ``Diverged`` once this copy is known to differ from the others.
        """
        self._replica.check()
        return self._entries.get(key, default)

    async def copy(self, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return all keys with their newest values."""
        await self._replica.sync(timeout)
        return self._entries.copy()

    async def keys(self, *, timeout: float | None = None) -> KeysView[Key]:
        """Return a snapshot of the keys."""
        await self._replica.sync(timeout)
        return self._entries.keys()

    async def values(self, *, timeout: float | None = None) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        snapshot = await self.copy(timeout=timeout)
        return snapshot.values()

    async def items(self, *, timeout: float | None = None) -> ItemsView[Key, Any]:
        """Return a snapshot of the keys with their values."""
        snapshot = await self.copy(timeout=timeout)
        return snapshot.items()

    async def contains(self, key: Key, *, timeout: float | None = None) -> bool:
        """Return whether the key is there, as ``in`` does for a ``ReplicatedDict``."""
        await self._replica.sync(timeout)
        return key in self._entries

    async def size(self, *, timeout: float | None = None) -> int:
        """Return the number of keys, as ``len`` does for a ``ReplicatedDict``."""
        await self._replica.sync(timeout)
        return len(self._entries)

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
        """Give a key a value if it has the ``expected`` one, and return whether it had. Both may be ``MISSING``.

        If the two exceed 1 MiB together, it raises ``OutdatedMember`` while a member's library is too old for that.
        """
        if len(write := change_if(key, expected, value)) <= MAX_WRITE:
            return bool(await self._replica.write(write, timeout))
        Calls.checked(change(key, value))
        rest = countdown(timeout)
        await self._replica.sync(timeout)
        while short := self._entries.change_if_unchanged(key, expected, value):
            if await self._replica.write(short, rest(), version=DIGEST_VERSION):
                return True
        return False

    async def resume(self, *, timeout: float | None = None) -> None:
        """After ``StateLost``: go on from the best copy that is present, in a new generation."""
        await self._replica.resume(timeout)

    async def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Leave the group as ``Replica.close`` does."""
        await self._replica.close(timeout=timeout)

    async def __getitem__(self, key: Key) -> Any:
        if (value := await self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    async def __aiter__(self) -> AsyncIterator[Key]:
        for key in await self.keys():
            yield key

    def __contains__(self, key: Key) -> NoReturn:
        raise TypeError("`in` cannot wait: use `await d.contains(key)`")

    __iter__ = None  # otherwise Python would try d[0], d[1] and so on

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *details: object) -> None:
        await self._replica.__aexit__(*details)
