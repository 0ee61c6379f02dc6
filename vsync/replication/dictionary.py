"""A dictionary that is equal at all members of a group. It is also the example of a program with a ``Replica``."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from concurrent.futures import Future
from typing import Any, Self

from vsync.client.session_groups import FINISH_S
from vsync.helpers.timeouts import countdown
from vsync.replication.driver.calls import MAX_WRITE, Calls, plain
from vsync.replication.entries import DIGEST_VERSION, MISSING, Entries, Key, OnChange, change, change_if
from vsync.replication.replica import Joins, Replica

__all__ = ["ReplicatedDict"]


class ReplicatedDict:
    """A dictionary in the memory of its members.

    Calls are linearizable, and wait and raise as those of ``Replica``.

    ``node`` is a ``Client`` or a ``Node``. Keys are text, bytes or integers; values are what msgpack can express.
    ``on_change(key, old, new)`` is called in the replica's thread, with ``MISSING`` for an absent key.

    ``d[key]``, assignment, ``del``, ``in``, ``len`` and iteration are calls without a timeout. ``dict(d)`` makes
    one call for each key; ``copy`` takes a snapshot in one. The object is always true, and equal only to itself.
    """

    def __init__(
        self,
        node: Joins,
        name: str,
        *,
        on_change: OnChange | None = None,
        permissions: int | None = None,
        reconnect: bool = True,
    ) -> None:
        plain(on_change=on_change)
        self._entries = entries = Entries(on_change)
        self._replica = Replica(
            node,
            name,
            apply=entries.apply,
            save=entries.save,
            load=entries.load,
            permissions=permissions,
            reconnect=reconnect,
            version=DIGEST_VERSION,
        )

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

    def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the newest value."""
        self._replica.sync(timeout)
        return self._entries.get(key, default)

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return the value in this copy without waiting. It may be outdated, or not here yet.

        Raises ``Diverged`` once this copy is known to differ from the others.
        """
        self._replica.check()
        return self._entries.get(key, default)

    def copy(self, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return all keys with their newest values."""
        self._replica.sync(timeout)
        return self._entries.copy()

    def keys(self, *, timeout: float | None = None) -> KeysView[Key]:
        """Return a snapshot of the keys."""
        self._replica.sync(timeout)
        return self._entries.keys()

    def values(self, *, timeout: float | None = None) -> ValuesView[Any]:
        """Return a snapshot of the values."""
        snapshot = self.copy(timeout=timeout)
        return snapshot.values()

    def items(self, *, timeout: float | None = None) -> ItemsView[Key, Any]:
        """Return a snapshot of the keys with their values."""
        snapshot = self.copy(timeout=timeout)
        return snapshot.items()

    def set(self, key: Key, value: Any, *, timeout: float | None = None) -> None:
        """Give a key a value."""
        self._replica.write(change(key, value), timeout)

    def submit(self, key: Key, value: Any) -> Future[bool]:
        """As ``set``, without waiting. The result says whether the key was there."""
        return self._replica.submit(change(key, value))

    def delete(self, key: Key, *, timeout: float | None = None) -> bool:
        """Remove a key. Return whether it was there."""
        return bool(self._replica.write(change(key, MISSING), timeout))

    def compare_and_set(self, key: Key, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Give a key a value if it has the ``expected`` one, and return whether it had. Both may be ``MISSING``.

        If the two exceed 1 MiB together, it raises ``OutdatedMember`` while a member's library is too old for that.
        """
        if len(write := change_if(key, expected, value)) <= MAX_WRITE:
            return bool(self._replica.write(write, timeout))
        Calls.checked(change(key, value))
        rest = countdown(timeout)
        self._replica.sync(timeout)
        while short := self._entries.change_if_unchanged(key, expected, value):
            if self._replica.write(short, rest(), version=DIGEST_VERSION):
                return True
        return False

    def resume(self, *, timeout: float | None = None) -> None:
        """After ``StateLost``: go on from the best copy that is present, in a new generation."""
        self._replica.resume(timeout)

    def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Leave the group as ``Replica.close`` does."""
        self._replica.close(timeout=timeout)

    def __getitem__(self, key: Key) -> Any:
        if (value := self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Key, value: Any) -> None:
        self.set(key, value)

    def __delitem__(self, key: Key) -> None:
        if not self.delete(key):
            raise KeyError(key)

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
        self._replica.__exit__(*details)
