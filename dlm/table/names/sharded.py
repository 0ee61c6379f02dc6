"""Dictionaries with an entry for each name or lock, kept in *shards* so that no change takes long.

Python resizes a dictionary in one step, when it grows and when many keys have come and gone. With a million
entries that stops the ring. A shard has a range of keys, so the order of the entries depends on no hash.

A plain dictionary is faster. Code on the path of a request begins with one, and calls ``sharded`` when it has more
than ``MAX_PLAIN`` entries.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from itertools import chain
from typing import Any, TypeVar

K = TypeVar("K")
V = TypeVar("V")

MAX_PLAIN = 20_000  #: entries of a plain dictionary
SHARD = 1360  #: entries of a new shard, at most: Python has room for 1365. It is split at twice as many
SPACING = 32  #: changes between two splits or merges, since all shards may be due at the same time

_MISSING: Any = object()


class ShardedDict(MutableMapping[K, V]):
    """A dictionary of keys that can be sorted. For other keys ``rank`` returns a different number for each."""

    __slots__ = ("_bounds", "_changes", "_count", "_rank", "shards")

    def __init__(self, entries: Mapping[K, V] | None = None, rank: Callable[[K], int] | None = None) -> None:
        self.shards: list[dict[K, V]] = [dict(entries or {})]  #: none is empty, unless it is the only one
        self._bounds: list[Any] = []  #: where each shard but the first begins
        self._rank: Any = rank
        self._count = len(self.shards[0])
        self._changes = 0  #: since the last split or merge
        self._split(0)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self.shards)

    def __contains__(self, key: Any) -> bool:
        return key in self.shards[bisect_right(self._bounds, self._rank(key) if self._rank else key)]

    def __getitem__(self, key: Any) -> V:
        return self.shards[bisect_right(self._bounds, self._rank(key) if self._rank else key)][key]

    def get(self, key: Any, default: Any = None) -> Any:
        """As ``dict.get``."""
        return self.shards[bisect_right(self._bounds, self._rank(key) if self._rank else key)].get(key, default)

    def __setitem__(self, key: Any, value: V) -> None:
        at = bisect_right(self._bounds, self._rank(key) if self._rank else key)
        shard = self.shards[at]
        new = key not in shard
        shard[key] = value
        if new:
            self._count += 1
            self._changes += 1
            if len(shard) >= 2 * SHARD and self._changes >= SPACING:
                self._split(at)

    def __delitem__(self, key: K) -> None:
        self.pop(key)

    def pop(self, key: Any, default: Any = _MISSING) -> Any:
        """As ``dict.pop``."""
        at = bisect_right(self._bounds, self._rank(key) if self._rank else key)
        if default is not _MISSING and key not in self.shards[at]:
            return default
        value = self.shards[at].pop(key)
        self._removed(at)
        return value

    def popitem(self) -> tuple[K, V]:
        """Remove and return an entry of the last shard."""
        item = self.shards[-1].popitem()
        self._removed(len(self._bounds))
        return item

    def clear(self) -> None:
        """Remove all entries."""
        self.shards, self._bounds, self._count = [{}], [], 0

    def walk(self) -> Iterator[K]:
        """See the function ``walk``."""
        at, keys = 0, list(self.shards[0])
        while at < len(self._bounds):
            start = self._bounds[at]
            yield from keys
            at = bisect_right(self._bounds, start)
            keys = [key for key in self.shards[at] if start <= (self._rank(key) if self._rank else key)]
        yield from keys

    def _removed(self, at: int) -> None:
        """A shard has lost an entry. A small one joins its neighbour, or it would keep all its memory."""
        self._count -= 1
        self._changes += 1
        shard = self.shards[at]
        if self._bounds and (not shard or (len(shard) <= SHARD // 4 and self._changes >= SPACING)):
            neighbour = max(at - 1, 0)
            del self.shards[at], self._bounds[neighbour]
            self.shards[neighbour].update(shard)
            self._changes = 0
            self._split(neighbour)

    def _split(self, at: int) -> None:
        """Cut a shard into equal parts, if it is too large."""
        shard = self.shards[at]
        if len(shard) < 2 * SHARD:
            return
        keys = sorted(shard, key=self._rank)
        count = -(-len(keys) // SHARD)
        parts = [keys[len(keys) * n // count : len(keys) * (n + 1) // count] for n in range(count)]
        self.shards[at : at + 1] = [{key: shard[key] for key in part} for part in parts]
        self._bounds[at:at] = [self._rank(part[0]) if self._rank else part[0] for part in parts[1:]]
        self._changes = 0


def sharded(entries: MutableMapping[K, V], rank: Callable[[K], int] | None = None) -> MutableMapping[K, V]:
    """Return the dictionary to use in place of this one: a copy in shards, unless it has shards already."""
    return ShardedDict(entries, rank) if isinstance(entries, dict) else entries


def walk(entries: Mapping[K, V]) -> Iterator[K]:
    """Return each key once, and copy few at a time. A key that comes or goes meanwhile may be among them or not."""
    return entries.walk() if isinstance(entries, ShardedDict) else iter(list(entries))
