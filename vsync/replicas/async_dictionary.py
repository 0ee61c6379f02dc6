"""The replicated dictionary for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, ItemsView, KeysView, Mapping, ValuesView
from typing import Any, NoReturn, Self

from vsync.client.aio import AsyncClient, Embedded
from vsync.client.session_groups import FINISH_S
from vsync.replicas import writes
from vsync.replicas.aio import AsyncReplica
from vsync.replicas.base_dictionary import BaseDict, DictFlows
from vsync.replicas.importing import SnapshotPath
from vsync.replicas.values import MISSING, Key, OnChange, Prefix, Source, absent, checked_prefix
from vsync.replicas.watches import AsyncDictWatch


class AsyncDictCalls(DictFlows):
    """The reads and writes that a dictionary shares with its guarded blocks."""

    _replica: AsyncReplica

    async def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the latest value of ``key``, or ``default`` if the key is absent."""
        await self._replica.sync(timeout)
        return self._entries.get(key, default)

    async def copy(self, prefix: Prefix = None, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return a snapshot as a plain ``dict``, also after closing, like :meth:`vsync.ReplicatedDict.copy`."""
        return await self._copy(prefix, timeout)

    async def keys(self, prefix: Prefix = None, *, timeout: float | None = None) -> KeysView[Key]:
        """Return a snapshot of all keys, or of those with ``prefix``."""
        prefix = checked_prefix(prefix)
        await self._replica.sync(timeout)
        return self._entries.keys(prefix)

    async def values(self, *, timeout: float | None = None) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        await self._replica.sync(timeout)
        return self._entries.copy().values()

    async def items(self, prefix: Prefix = None, *, timeout: float | None = None) -> ItemsView[Key, Any]:
        """Return a snapshot of all ``(key, value)`` pairs, or of those whose keys have ``prefix``."""
        prefix = checked_prefix(prefix)
        await self._replica.sync(timeout)
        return self._entries.copy(prefix).items()

    async def contains(self, key: Key, *, timeout: float | None = None) -> bool:
        """Return whether ``key`` exists. Use this method in place of the ``in`` operator."""
        await self._replica.sync(timeout)
        return key in self._entries

    async def size(self, *, timeout: float | None = None) -> int:
        """Return the number of keys. Use this method in place of ``len``."""
        await self._replica.sync(timeout)
        return len(self._entries)

    async def set(self, key: Key, value: Any, *, timeout: float | None = None) -> None:
        """Set ``key`` to ``value``, and wait until the write is confirmed."""
        await self._apply(writes.change(key, value), timeout)

    async def delete(self, key: Key, *, timeout: float | None = None) -> bool:
        """Remove ``key``, and return whether it existed."""
        return await self._write(writes.change(key, MISSING), timeout)

    async def compare_and_set(self, key: Key, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Atomically set a key if it has the expected value, like :meth:`vsync.ReplicatedDict.compare_and_set`."""
        return await self._compare_and_set(key, expected, value, timeout)

    async def update(
        self, other: Source | AsyncReplicatedDict | None = None, /, *, timeout: float | None = None, **entries: Any
    ) -> None:
        """Atomically set several keys, like :meth:`vsync.ReplicatedDict.update`."""
        await self._update(other, entries, timeout)

    async def commit(
        self, changes: Mapping[Any, Any], *, expect: Mapping[Any, Any] | None = None, timeout: float | None = None
    ) -> bool:
        """Atomically set several keys under conditions, like :meth:`vsync.ReplicatedDict.commit`.

        After a cancellation, the outcome is unknown.
        """
        return await self._commit(changes, expect, timeout)

    async def modify(
        self, key: Key, function: Callable[[Any], Any], *, default: Any = ..., timeout: float | None = None
    ) -> Any:
        """Atomically replace a value by ``function(value)``, like :meth:`vsync.ReplicatedDict.modify`.

        ``function`` must be a plain function, not a coroutine function. After a cancellation, the outcome is
        unknown.
        """
        return await self._modify(key, function, default, timeout)

    async def clear(self, prefix: Prefix = None, *, timeout: float | None = None) -> None:
        """Atomically remove all keys, or those with ``prefix``, like :meth:`vsync.ReplicatedDict.clear`."""
        await self._clear(prefix, timeout)

    def watch(self, prefix: Prefix = None) -> AsyncDictWatch:
        """Return the changes for ``async for``, like :meth:`vsync.ReplicatedDict.watch`."""
        return AsyncDictWatch(self, self._replica, self._entries, checked_prefix(prefix))

    async def __getitem__(self, key: Key) -> Any:
        if (value := await self.get(key, MISSING)) is MISSING:
            raise absent(key)
        return value

    async def __aiter__(self) -> AsyncIterator[Key]:
        for key in await self.keys():
            yield key

    def __contains__(self, key: Key) -> NoReturn:
        raise TypeError("the `in` operator cannot be awaited: use `await d.contains(key)`")

    __iter__ = None  # otherwise Python would try d[0], d[1] and so on


class AsyncReplicatedDict(BaseDict, AsyncDictCalls):
    """The asyncio version of :class:`~vsync.ReplicatedDict`. Open it with ``async with``.

    Both classes can open the same dictionary, and their methods have the same timeouts and exceptions. This
    class supports ``await d[key]`` and ``async for key in d``. Use its methods in place of the other operators.

    Args:
        client: An :class:`~vsync.AsyncClient` or an embedded :class:`~vsync.Node`.
        name: The name of the dictionary.
        on_change: Called as ``on_change(key, old, new)`` when an entry changes. It must be a plain function, not a
            coroutine function.
        permissions: The permissions of a new dictionary. See :class:`~vsync.Replica`.
        reconnect: Whether to reconnect after losing the connection to the daemon. See :class:`~vsync.Replica`.
        snapshot: The snapshot file or directory that ``resume()`` imports. See :class:`~vsync.Replica`.
    """

    _replica: AsyncReplica

    def __init__(
        self,
        client: AsyncClient | Embedded,
        name: str,
        *,
        on_change: OnChange | None = None,
        permissions: int | None = None,
        reconnect: bool = True,
        snapshot: SnapshotPath = None,
    ) -> None:
        super().__init__(on_change)
        self._replica = AsyncReplica(
            client, name, **self._machine, permissions=permissions, reconnect=reconnect, snapshot=snapshot
        )

    async def open(self) -> Self:
        """Wait for the data while the cluster is available, and return this dictionary.

        See :meth:`vsync.AsyncReplica.open` for the exceptions.
        """
        await self._replica.open()
        await self._await_entries()
        return self

    def submit(self, key: Key, value: Any) -> asyncio.Future[bool]:
        """Set ``key`` to ``value`` without waiting for the confirmation.

        Returns:
            A future whose result tells whether the key already existed.
        """
        return self._replica.submit(writes.change(key, value))

    async def resume(self, *, timeout: float | None = None) -> None:
        """After :exc:`~vsync.StateLost`, continue from the best available copy, in a new generation."""
        await self._replica.resume(timeout)

    async def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Finish the submitted writes, and leave. See :meth:`vsync.Replica.close` for ``timeout``."""
        self._close_was_called = True
        await self._replica.close(timeout=timeout)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *details: object) -> None:
        self._close_was_called = True
        await self._replica.__aexit__(*details)
