"""The replicated dictionary for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, ItemsView, KeysView, ValuesView
from contextlib import suppress
from typing import Any, NoReturn, Self

from vsync.client.aio import AsyncClient, Embedded
from vsync.client.session_groups import FINISH_S
from vsync.errors import ResultLost
from vsync.helpers.timeouts import countdown
from vsync.replication.aio import AsyncReplica
from vsync.replication.driver.calls import MAX_WRITE, Calls, plain
from vsync.replication.entries import (
    CLEAR,
    MISSING,
    Entries,
    Key,
    OnChange,
    Source,
    change,
    change_if,
    changes,
    update_arguments,
)
from vsync.replication.importing.source import SnapshotPath


class AsyncReplicatedDict:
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
        snapshot: The snapshot file or directory of release 0.6.0 to import. See :class:`~vsync.Replica`.
    """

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
        plain(on_change=on_change)
        self._close_was_called = False
        self._entries = entries = Entries(on_change)
        self._replica = AsyncReplica(
            client,
            name,
            apply=entries.apply,
            save=entries.save,
            load=entries.load,
            permissions=permissions,
            reconnect=reconnect,
            snapshot=snapshot,
        )

    async def open(self) -> Self:
        """Join the group, and return this dictionary. See :meth:`vsync.AsyncReplica.open`."""
        await self._replica.open()
        return self

    @property
    def generation(self) -> str:
        """The identifier of the state's generation. See :attr:`vsync.Replica.generation`."""
        return self._replica.generation

    @property
    def handed_over(self) -> bool | None:
        """Whether all writes of this member were confirmed. See :attr:`vsync.Replica.handed_over`."""
        return self._replica.handed_over

    @property
    def current(self) -> bool:
        """Whether this copy is following the writes. See :attr:`vsync.Replica.current`."""
        return self._replica.current

    async def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the latest value of ``key``, or ``default`` if the key is absent."""
        await self._replica.sync(timeout)
        return self._entries.get(key, default)

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return a possibly outdated value from the local copy, like :meth:`vsync.ReplicatedDict.peek`."""
        self._replica.check()
        return self._entries.get(key, default)

    async def copy(self, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return a snapshot as a plain ``dict``, also after closing, like :meth:`vsync.ReplicatedDict.copy`."""
        has_left = self._close_was_called and self._replica.handed_over is not None
        if has_left and self._entries.is_loaded:
            self._replica.check()
        else:
            await self._replica.sync(timeout)
        return self._entries.copy()

    async def keys(self, *, timeout: float | None = None) -> KeysView[Key]:
        """Return a snapshot of the keys."""
        await self._replica.sync(timeout)
        return self._entries.keys()

    async def values(self, *, timeout: float | None = None) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        await self._replica.sync(timeout)
        return self._entries.copy().values()

    async def items(self, *, timeout: float | None = None) -> ItemsView[Key, Any]:
        """Return a snapshot of the ``(key, value)`` pairs."""
        await self._replica.sync(timeout)
        return self._entries.copy().items()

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
        await self._apply(change(key, value), timeout)

    def submit(self, key: Key, value: Any) -> asyncio.Future[bool]:
        """Set ``key`` to ``value`` without waiting for the confirmation.

        Returns:
            A future whose result tells whether the key already existed.
        """
        return self._replica.submit(change(key, value))

    async def delete(self, key: Key, *, timeout: float | None = None) -> bool:
        """Remove ``key``, and return whether it existed."""
        return bool(await self._replica.write(change(key, MISSING), timeout))

    async def compare_and_set(self, key: Key, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Atomically set a key if it has the expected value, like :meth:`vsync.ReplicatedDict.compare_and_set`."""
        if len(write := change_if(key, expected, value)) <= MAX_WRITE:
            return bool(await self._replica.write(write, timeout))
        Calls.checked(change(key, value))
        rest = countdown(timeout)
        await self._replica.sync(timeout)
        while short := self._entries.change_if_unchanged(key, expected, value):
            if await self._replica.write(short, rest()):
                return True
        return False

    async def update(
        self, other: Source | AsyncReplicatedDict | None = None, /, *, timeout: float | None = None, **entries: Any
    ) -> None:
        """Atomically set several keys, like :meth:`vsync.ReplicatedDict.update`."""
        rest = countdown(timeout)
        source = await other.copy(timeout=rest()) if isinstance(other, AsyncReplicatedDict) else other
        for write in changes(update_arguments(source, entries, timeout), MAX_WRITE):
            await self._apply(write, rest())

    async def clear(self, *, timeout: float | None = None) -> None:
        """Atomically remove all keys, like :meth:`vsync.ReplicatedDict.clear`."""
        await self._apply(CLEAR, timeout)

    async def resume(self, *, timeout: float | None = None) -> None:
        """After :exc:`~vsync.StateLost`, continue from the best available copy, in a new generation."""
        await self._replica.resume(timeout)

    async def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Finish the submitted writes, and leave. See :meth:`vsync.Replica.close` for ``timeout``."""
        self._close_was_called = True
        await self._replica.close(timeout=timeout)

    async def _apply(self, write: bytes, timeout: float | None) -> None:
        with suppress(ResultLost):  # it was applied, and nobody needs its result
            await self._replica.write(write, timeout)

    async def __getitem__(self, key: Key) -> Any:
        if (value := await self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    async def __aiter__(self) -> AsyncIterator[Key]:
        for key in await self.keys():
            yield key

    def __contains__(self, key: Key) -> NoReturn:
        raise TypeError("the `in` operator cannot be awaited: use `await d.contains(key)`")

    __iter__ = None  # otherwise Python would try d[0], d[1] and so on

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *details: object) -> None:
        self._close_was_called = True
        await self._replica.__aexit__(*details)
