"""A dictionary that is equal at all members of a group. It is also the example of a program with a ``Replica``."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any, Self

from vsync.replication.calls import plain
from vsync.replication.entries import MISSING, Entries, Key, OnChange, change, change_if
from vsync.replication.replica import Joins, Replica

__all__ = ["ReplicatedDict"]


class ReplicatedDict:
    """A dictionary in the memory of its members.

    Calls are linearizable, and wait and raise as those of ``Replica``.

    ``node`` is a ``Client`` or a ``Node``. Keys are text, bytes or integers; values are what msgpack can express.
    ``on_change(key, old, new)`` is called in the replica's thread, with ``MISSING`` for an absent key.
    """

    def __init__(
        self, node: Joins, name: str, *, on_change: OnChange | None = None, permissions: int | None = None
    ) -> None:
        plain(on_change=on_change)
        self._entries = entries = Entries(on_change)
        self._replica = Replica(
            node, name, apply=entries.apply, save=entries.save, load=entries.load, permissions=permissions
        )

    @property
    def generation(self) -> str:
        """As ``Replica.generation``."""
        return self._replica.generation

    def get(self, key: Key, default: Any = None, *, timeout: float | None = None) -> Any:
        """Return the newest value."""
        self._replica.sync(timeout)
        return self._entries.get(key, default)

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return the value in this copy at once. It may be outdated, or not here yet."""
        return self._entries.get(key, default)

    def copy(self, *, timeout: float | None = None) -> dict[Key, Any]:
        """Return all keys with their newest values."""
        self._replica.sync(timeout)
        return self._entries.copy()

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
        """Give a key a value if it has the ``expected`` one, and return whether it had. Both may be ``MISSING``."""
        return bool(self._replica.write(change_if(key, expected, value), timeout))

    def resume(self, *, timeout: float | None = None) -> None:
        """After ``StateLost``: go on from the best copy that is present, in a new generation."""
        self._replica.resume(timeout)

    def close(self) -> None:
        """Leave the group, after the submitted writes. Idempotent."""
        self._replica.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self._replica.__exit__(*details)
