"""A dictionary that is equal at all members of a group."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Self

from vsync.client.session_groups import FINISH_S
from vsync.errors import ResultLost
from vsync.flows.flow import run
from vsync.helpers.timeouts import countdown
from vsync.replicas.base import BaseReplica, result_of
from vsync.replicas.driver.steps import MAX_WRITE, Calls, plain
from vsync.replicas.entries import (
    CLEAR,
    MISSING,
    Entries,
    Key,
    OnChange,
    Source,
    absent,
    change,
    change_if,
    changes,
    update_arguments,
)
from vsync.replicas.importing import SnapshotPath
from vsync.replicas.replica import Joins, Replica


class BaseDict:
    """What the dictionaries for threads and for asyncio have in common."""

    _replica: BaseReplica

    def __init__(self, on_change: OnChange | None) -> None:
        plain(on_change=on_change)
        self._close_was_called = False
        self._entries = entries = Entries(on_change)
        entries.is_muted = True
        self._functions: dict[str, Any] = {"apply": entries.apply, "save": entries.save, "load": entries.load}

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

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return the value of ``key`` in the local copy without waiting, or ``default`` if the key is absent.

        The local copy may be out of date. Opening the dictionary loads it, unless the cluster is unavailable.

        Raises:
            NotConnected: The copy has not been loaded yet. :meth:`~vsync.ReplicatedDict.get` waits for that.
            NotMember: The dictionary is not open, or was closed before it had received the state.
            Diverged: This copy is known to differ from the others.
        """
        self._replica.check()
        if not self._entries.is_loaded:
            calls = self._replica._calls
            if calls.error is not None:
                raise calls.error()
            why = calls.member.waits_for()
            raise calls.connection.not_connected(
                f"{self._replica.name!r} is not loaded yet: {why}; get() waits for it"
            )
        return self._entries.get(key, default)

    async def _await_entries(self) -> None:
        """Finish opening. If that is interrupted, the program has no object to close."""
        driver, entries = self._replica._driver, self._entries
        try:
            await driver.await_state(lambda: entries.is_loaded)
        except BaseException:
            driver.leave()
            raise
        driver.calls.before_step = entries.unmute
        driver.calls.inbox._wake()

    async def _copy(self, timeout: float | None) -> dict[Key, Any]:
        if self._close_was_called and self.handed_over is not None and self._entries.is_loaded:
            self._replica.check()
        else:
            await self._replica._sync(timeout)
        return self._entries.copy()

    async def _write(self, write: bytes, timeout: float | None) -> bool:
        return bool(result_of(await self._replica._write(write, timeout)))

    async def _apply(self, write: bytes | None, timeout: float | None) -> None:
        with suppress(ResultLost):  # it was applied, and nobody needs its result
            if write is not None:
                await self._write(write, timeout)

    async def _compare_and_set(self, key: Key, expected: Any, value: Any, timeout: float | None) -> bool:
        if len(write := change_if(key, expected, value)) <= MAX_WRITE:
            return await self._write(write, timeout)
        Calls.checked(change(key, value))
        rest = countdown(timeout)
        await self._replica._sync(timeout)
        while short := self._entries.change_if_unchanged(key, expected, value):
            if await self._write(short, rest()):
                return True
        return False

    async def _update(self, other: object, entries: dict[str, Any], timeout: float | None) -> None:
        rest = countdown(timeout)
        if isinstance(other, BaseDict) and isinstance(other._replica, type(self._replica)):
            other = await other._copy(rest())
        await self._apply(changes(update_arguments(other, entries, timeout), MAX_WRITE), rest())


class ReplicatedDict(BaseDict):
    """A dictionary that the nodes store on their disks. Each program that has it open has a copy in memory.

    Keys are strings, bytes or integers, and values are anything that msgpack can encode. Other types raise
    ``TypeError``. Leaving the ``with`` block closes the dictionary, which lasts until :func:`~vsync.delete_state`.

    The constructor waits for the data while the cluster is available. If it is not, or if the state is lost or
    refused, the constructor returns, and the calls wait or raise.

    All reads and writes except :meth:`~vsync.ReplicatedDict.peek` are linearizable. Their ``timeout`` is in
    seconds, and ``None`` sets no limit. Reads wait and raise exceptions like :meth:`vsync.Replica.sync`, and writes
    like :meth:`vsync.Replica.write`.

    ``d[key]``, assignment, ``del``, ``in``, ``len`` and iteration are supported, and have no timeout. ``dict(d)``
    makes one request for each key, whereas :meth:`~vsync.ReplicatedDict.copy` takes a snapshot with a single
    request. Unlike a ``dict``, the object is true even when it is empty, and is equal only to itself.

    If a new dictionary takes the place of a disconnected one, as :class:`~vsync.Replica` describes, the previous
    one stays open, but suspends its ``on_change`` while the new one has a callback.

    Args:
        node: A :class:`~vsync.Client` or an embedded :class:`~vsync.Node`.
        name: The name of the dictionary.
        on_change: Called as ``on_change(key, old, new)`` in the replica's thread when an entry changes.
            :data:`~vsync.MISSING` represents an absent key.
        permissions: The permissions of a new dictionary. See :class:`~vsync.Replica`.
        reconnect: Whether to reconnect after losing the connection to the daemon. See :class:`~vsync.Replica`.
        snapshot: The snapshot file or directory that ``resume()`` imports. See :class:`~vsync.Replica`.

    Example::

        import vsync

        with vsync.connect() as client, vsync.ReplicatedDict(client, "settings") as settings:
            settings["limit"] = 10
            if settings.compare_and_set("limit", 10, 20, timeout=10):
                print("the limit is now", settings["limit"])
    """

    def __init__(
        self,
        node: Joins,
        name: str,
        *,
        on_change: OnChange | None = None,
        permissions: int | None = None,
        reconnect: bool = True,
        snapshot: SnapshotPath = None,
    ) -> None:
        super().__init__(on_change)
        self._replica: Replica = Replica(
            node, name, **self._functions, permissions=permissions, reconnect=reconnect, snapshot=snapshot
        )
        run(self._await_entries())

    def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the latest value of ``key``, or ``default`` if the key is absent."""
        self._replica.sync(timeout)
        return self._entries.get(key, default)

    def copy(self, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return a snapshot of all keys and their latest values as a plain ``dict``.

        After :meth:`~vsync.ReplicatedDict.close`, return the entries of the local copy without waiting. They may
        lack the latest writes of other members.

        Raises:
            NotMember: The dictionary was closed before it had received the state.
        """
        return run(self._copy(timeout))

    def keys(self, *, timeout: float | None = None) -> KeysView[Key]:
        """Return a snapshot of the keys."""
        self._replica.sync(timeout)
        return self._entries.keys()

    def values(self, *, timeout: float | None = None) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        self._replica.sync(timeout)
        return self._entries.copy().values()

    def items(self, *, timeout: float | None = None) -> ItemsView[Key, Any]:
        """Return a snapshot of the ``(key, value)`` pairs."""
        self._replica.sync(timeout)
        return self._entries.copy().items()

    def set(self, key: Key, value: Any, *, timeout: float | None = None) -> None:
        """Set ``key`` to ``value``, and wait until the write is confirmed."""
        run(self._apply(change(key, value), timeout))

    def submit(self, key: Key, value: Any) -> Future[bool]:
        """Set ``key`` to ``value`` without waiting for the confirmation.

        Returns:
            A future whose result tells whether the key already existed.
        """
        return self._replica.submit(change(key, value))

    def delete(self, key: Key, *, timeout: float | None = None) -> bool:
        """Remove ``key``, and return whether it existed."""
        return run(self._write(change(key, MISSING), timeout))

    def compare_and_set(self, key: Key, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Atomically set a key if it currently has the expected value.

        Args:
            key: The key to update.
            expected: The value that the key must have, or :data:`~vsync.MISSING` if the key must be absent.
            value: The new value, or :data:`~vsync.MISSING` to delete the key.
            timeout: How many seconds to wait. ``None`` sets no limit.

        Returns:
            ``True`` if the key had the expected value and was updated, otherwise ``False``.
        """
        return run(self._compare_and_set(key, expected, value, timeout))

    def update(
        self, other: Source | ReplicatedDict | None = None, /, *, timeout: float | None = None, **entries: Any
    ) -> None:
        """Atomically set several keys, like ``dict.update``, and wait until the write is confirmed.

        Args:
            other: A mapping, or an iterable of ``(key, value)`` pairs. The value :data:`~vsync.MISSING` deletes a
                key.
            timeout: How many seconds to wait. ``None`` sets no limit.
            **entries: Further keys and their values.

        Raises:
            MessageTooLarge: The entries together exceed 1 MiB. Nothing was written.
            TypeError: A key or value cannot be stored. Or ``timeout`` could be mistaken for a key, because the call
                has keyword entries or lacks ``other``.
        """
        run(self._update(other, entries, timeout))

    def clear(self, *, timeout: float | None = None) -> None:
        """Atomically remove all keys, and wait until the write is confirmed."""
        run(self._apply(CLEAR, timeout))

    def resume(self, *, timeout: float | None = None) -> None:
        """After :exc:`~vsync.StateLost`, continue from the best available copy, in a new generation."""
        self._replica.resume(timeout)

    def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Finish the submitted writes, and leave. See :meth:`vsync.Replica.close` for ``timeout``."""
        self._close_was_called = True
        self._replica.close(timeout=timeout)

    def __getitem__(self, key: Key) -> Any:
        if (value := self.get(key, MISSING)) is MISSING:
            raise absent(key)
        return value

    def __setitem__(self, key: Key, value: Any) -> None:
        self.set(key, value)

    def __delitem__(self, key: Key) -> None:
        if not self.delete(key):
            raise absent(key)

    def __contains__(self, key: Key) -> bool:
        self._replica.sync()
        return key in self._entries

    def __len__(self) -> int:
        self._replica.sync()
        return len(self._entries)

    def __iter__(self) -> Iterator[Key]:
        return iter(self.keys())

    def __reversed__(self) -> Iterator[Key]:
        return reversed(list(self.keys()))

    def __bool__(self) -> bool:
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self._close_was_called = True
        self._replica.__exit__(*details)
