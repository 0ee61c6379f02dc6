"""The names of the table in sorted order, so that lists and walks never have to sort or copy all of them."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict, deque
from collections.abc import Iterator
from heapq import merge
from itertools import accumulate, takewhile
from zlib import crc32

RUN = 1024  #: keys in one list, at most


class SortedKeys:
    """A set of keys, kept in short sorted lists: *runs*.

    Many names are removed soon after they were added, before anything reads the order. So a new key enters its
    run only when half a run of newer keys is waiting, too. Readers merge the waiting keys with the runs.
    """

    __slots__ = ("_bounds", "_lent", "_new", "_runs")

    def __init__(self) -> None:
        self._runs: list[list[bytes]] = [[]]
        self._bounds = [b""]  #: of each run: its keys are not lower, and those of earlier runs are
        self._lent = [False]  #: of each run: a walk may have it, so it is copied before a change
        self._new: OrderedDict[bytes, None] = OrderedDict()  #: keys that are in no run yet, oldest first

    def add(self, key: bytes) -> None:
        """Add a key that is not there."""
        self._new[key] = None
        if len(self._new) > RUN // 2:
            self._insert(self._new.popitem(last=False)[0])

    def _insert(self, key: bytes) -> None:
        at = bisect_right(self._bounds, key) - 1
        run = self._copied(at) if self._lent[at] else self._runs[at]
        insort(run, key)
        if len(run) > RUN:
            self._runs[at : at + 1] = run[: RUN // 2], run[RUN // 2 :]
            self._bounds.insert(at + 1, run[RUN // 2])
            self._lent.insert(at + 1, False)

    def remove(self, key: bytes) -> None:
        """Remove a key that is there."""
        if key in self._new:
            del self._new[key]
            return
        at = bisect_right(self._bounds, key) - 1
        run = self._copied(at) if self._lent[at] else self._runs[at]
        del run[bisect_left(run, key)]
        if at and not run:
            del self._runs[at], self._bounds[at], self._lent[at]

    def page(self, prefix: bytes, after: bytes, count: int) -> list[bytes]:
        """Return the first ``count`` keys after ``after`` that begin with ``prefix``."""
        first = max(prefix, after + b"\0")
        found: list[bytes] = []
        for at in range(bisect_right(self._bounds, first) - 1, len(self._runs)):
            start = bisect_left(self._runs[at], first)
            found += self._runs[at][start : start + count - len(found)]
            if len(found) == count or (found and not found[-1].startswith(prefix)):
                break
        found += sorted([key for key in self._new if key >= first])[:count]
        return list(takewhile(lambda key: key.startswith(prefix), sorted(found)[:count]))

    def walk(self) -> Iterator[bytes]:
        """Return the keys that there are now, one by one, whatever is added or removed meanwhile."""
        self._lent = [True] * len(self._runs)
        runs = deque(self._runs)
        return merge(sorted(self._new), (key for _ in range(len(runs)) for key in runs.popleft()))

    def sample(self, count: int) -> list[bytes]:
        """Return one key from each of ``count`` equal parts of the set, or all keys if there are no more."""
        runs = [*self._runs, list(self._new)]
        starts = [0, *accumulate(map(len, runs))]
        total, found = starts[-1], []
        count = min(count, total)
        for part in range(count):
            first, end = total * part // count, total * (part + 1) // count
            index = first + crc32(b"%d" % part) % (end - first)  # a fixed place could miss every second name
            at = bisect_right(starts, index) - 1
            found.append(runs[at][index - starts[at]])
        return found

    def _copied(self, at: int) -> list[bytes]:
        self._runs[at], self._lent[at] = self._runs[at].copy(), False
        return self._runs[at]
