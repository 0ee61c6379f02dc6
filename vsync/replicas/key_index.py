"""The keys of a dictionary in sorted order, so that a prefix costs only as much as its matches."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection
from itertools import islice
from operator import itemgetter
from typing import Any

from vsync.replicas.values import Key

RUN = 512  #: keys of a new run. It is split at twice as many

_FIRST = itemgetter(0)


class KeyIndex:
    """Text and bytes each have a list of *runs*: short sorted lists, none of which is empty.

    In one long list, each new key would move half of the others. Integers have no prefix, and are ignored.
    """

    def __init__(self, keys: Collection[Key] = ()) -> None:
        self._runs: dict[type, list[list[Any]]] = {}
        for kind in (str, bytes):
            own: list[Any] = list(filter(kind.__instancecheck__, keys))
            own.sort()
            self._runs[kind] = [own[start : start + RUN] for start in range(0, len(own), RUN)]

    def add(self, key: Key) -> None:
        """Add a key that is not there."""
        if (runs := self._runs.get(type(key))) is None:
            return
        if not runs:
            runs.append([key])
            return
        run = runs[at := _run_of(runs, key)]
        insort(run, key)
        if len(run) >= 2 * RUN:
            runs[at : at + 1] = run[:RUN], run[RUN:]

    def remove(self, key: Key) -> None:
        """Remove a key that is there."""
        if (runs := self._runs.get(type(key))) is None:
            return
        if len(run := runs[at := _run_of(runs, key)]) == 1:
            del runs[at]
        else:
            del run[bisect_left(run, key)]

    def starting_with(self, prefix: str | bytes) -> list[Key]:
        """Return these keys in order. While another thread changes them, the result may be wrong."""
        runs, found = self._runs[type(prefix)], list[Key]()
        for run in map(list.copy, islice(runs, _run_of(runs, prefix), None)):
            found += run[span := _span(run, prefix)]
            if span.stop < len(run):
                break
        return found

    def remove_all(self, prefix: str | bytes) -> None:
        """Remove the keys with a prefix. It takes no step in Python for each key."""
        runs = self._runs[type(prefix)]
        first, rests = _run_of(runs, prefix), []
        for run in islice(runs, first, None):
            span = _span(run, prefix)
            rests.append(run[: span.start] + run[span.stop :])
            if span.stop < len(run):
                break
        runs[first : first + len(rests)] = filter(None, rests)


def _span(run: list[Any], prefix: str | bytes) -> slice:
    start = bisect_left(run, prefix)
    return slice(start, bisect_left(run, True, start, key=lambda key: not key.startswith(prefix)))


def _run_of(runs: list[list[Any]], key: Key) -> int:
    return max(bisect_right(runs, key, key=_FIRST) - 1, 0)
