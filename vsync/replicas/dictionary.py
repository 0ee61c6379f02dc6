"""A dictionary that is equal at all members of a group, for programs with threads."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from concurrent.futures import Future
from typing import Any, Self

from vsync.client.session_groups import FINISH_S
from vsync.flows.flow import run
from vsync.replicas import writes
from vsync.replicas.base_dictionary import BaseDict, DictFlows
from vsync.replicas.importing import SnapshotPath
from vsync.replicas.replica import Joins, Replica
from vsync.replicas.values import MISSING, Key, OnChange, Prefix, Source, absent, checked_prefix
from vsync.replicas.watches import DictWatch


class DictCalls(DictFlows):
    """The reads and writes that a dictionary shares with its guarded blocks."""

    _replica: Replica

    def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the latest value of ``key``, or ``default`` if the key is absent."""
        self._replica.sync(timeout)
        return self._entries.get(key, default)

    def copy(self, prefix: Prefix = None, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return a snapshot of all keys, or of those with ``prefix``, and their latest values as a ``dict``.

        After :meth:`~vsync.ReplicatedDict.close`, return the entries of the local copy without waiting. They may
        lack the latest writes of other members.

        Raises:
            NotMember: The dictionary was closed before it had received the state.
        """
        return run(self._copy(prefix, timeout))

    def keys(self, prefix: Prefix = None, *, timeout: float | None = None) -> KeysView[Key]:
        """Return a snapshot of all keys, or of those with ``prefix``."""
        prefix = checked_prefix(prefix)
        self._replica.sync(timeout)
        return self._entries.keys(prefix)

    def values(self, *, timeout: float | None = None) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        self._replica.sync(timeout)
        return self._entries.copy().values()

    def items(self, prefix: Prefix = None, *, timeout: float | None = None) -> ItemsView[Key, Any]:
        """Return a snapshot of all ``(key, value)`` pairs, or of those whose keys have ``prefix``."""
        prefix = checked_prefix(prefix)
        self._replica.sync(timeout)
        return self._entries.copy(prefix).items()

    def set(self, key: Key, value: Any, *, timeout: float | None = None) -> None:
        """Set ``key`` to ``value``, and wait until the write is confirmed."""
        run(self._apply(writes.change(key, value), timeout))

    def delete(self, key: Key, *, timeout: float | None = None) -> bool:
        """Remove ``key``, and return whether it existed."""
        return run(self._write(writes.change(key, MISSING), timeout))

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

    def commit(
        self, changes: Mapping[Any, Any], *, expect: Mapping[Any, Any] | None = None, timeout: float | None = None
    ) -> bool:
        """Atomically set several keys if all keys in ``expect`` have the expected values, and otherwise none.

        Args:
            changes: The new values by key. The value :data:`~vsync.MISSING` deletes a key.
            expect: The values that keys must have, compared with ``==``. :data:`~vsync.MISSING` demands that a key
                is absent.
            timeout: How many seconds to wait. ``None`` sets no limit.

        Returns:
            ``True`` if the values were as expected and the changes were made, otherwise ``False``.

        Raises:
            ResultLost: The outcome is unknown, for example because the time or the connection ended after the
                write had been sent. If the time ended, the exception is also a ``TimeoutError``. Any other
                exception of the library means that nothing was written.
            MessageTooLarge: Both mappings together exceed 1 MiB.
            OutdatedMember: A program with the library of 0.7.0 has the dictionary open.

        Example::

            import dlm

            locks = dlm.Client()
            with locks.dictionary("shop") as shop:
                shop["task/7"] = 5
                if shop.commit({"task/7": dlm.MISSING, "done/7": 5}, expect={"task/7": 5}):
                    print("this program has finished the task")
        """
        return run(self._commit(changes, expect, timeout))

    def modify(
        self, key: Key, function: Callable[[Any], Any], *, default: Any = ..., timeout: float | None = None
    ) -> Any:
        """Atomically replace the value of ``key`` by ``function(value)``, and return the new value.

        If another write changes the key first, the function is called again after a short random pause, so it
        should have no side effects. It is never called again after an unknown outcome.

        Args:
            key: The key to change.
            function: Gets a copy of the value, and returns the new one, or :data:`~vsync.MISSING` to delete the
                key. If it raises an exception, nothing is written.
            default: What the function gets if the key is absent.
            timeout: How many seconds all attempts together may take. ``None`` sets no limit.

        Raises:
            KeyError: The key is absent, and there is no ``default``.
            ResultLost: The outcome is unknown. See :meth:`~vsync.ReplicatedDict.commit`.
            TimeoutError: No attempt has succeeded in time.
        """
        return run(self._modify(key, function, default, timeout))

    def clear(self, prefix: Prefix = None, *, timeout: float | None = None) -> None:
        """Atomically remove all keys, or those with ``prefix``, and wait until the write is confirmed.

        Raises:
            OutdatedMember: There is a ``prefix``, and a program with the library of 0.7.0 has the dictionary open.
        """
        run(self._clear(prefix, timeout))

    def watch(self, prefix: Prefix = None) -> DictWatch:
        """Return an iterator over the changes of all keys, or of those with ``prefix``.

        Each item is a ``dict``. The first has all entries, even if there are none. Each later one has the keys that
        have changed, with :data:`~vsync.MISSING` for those that were deleted. The items always add up to a state
        that existed, and finally to the newest one, so an atomic write is never split. A reader that is slower than
        the writers gets the net changes of several writes in one item.

        The loop waits out restarts and outages. It ends when any thread closes the watch, the dictionary or its
        client. It raises :exc:`~vsync.NotMember` if the dictionary is deleted, and :exc:`~vsync.StateLost` while it
        is lost. After a recovery, the same watch continues with the differences.

        Example::

            import dlm

            locks = dlm.Client()
            with locks.dictionary("config") as config:
                config["db/host"] = "db7"
                for changes in config.watch(prefix="db/"):
                    print(changes)
                    break
        """
        return DictWatch(self, self._replica, self._entries, checked_prefix(prefix))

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


class ReplicatedDict(BaseDict, DictCalls):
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

    A ``prefix`` is text or bytes, and selects the keys of the same type that begin with it, in sorted order. Its
    cost depends on the number of these keys, and not on the size of the dictionary.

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

    _replica: Replica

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
        self._replica = Replica(
            node, name, **self._machine, permissions=permissions, reconnect=reconnect, snapshot=snapshot
        )
        run(self._await_entries())

    def submit(self, key: Key, value: Any) -> Future[bool]:
        """Set ``key`` to ``value`` without waiting for the confirmation.

        Returns:
            A future whose result tells whether the key already existed.
        """
        return self._replica.submit(writes.change(key, value))

    def resume(self, *, timeout: float | None = None) -> None:
        """After :exc:`~vsync.StateLost`, continue from the best available copy, in a new generation."""
        self._replica.resume(timeout)

    def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Finish the submitted writes, and leave. See :meth:`vsync.Replica.close` for ``timeout``."""
        self._close_was_called = True
        self._replica.close(timeout=timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self._close_was_called = True
        self._replica.__exit__(*details)
