"""The rows of the load table about many locks."""

from __future__ import annotations

from collections.abc import Iterator

from dlm.bench.load.watching import LoadRow, watched
from dlm.bench.lockers import Holder
from dlm.bench.measuring import Bench
from dlm.modes import EX

__all__ = ["many_locks"]

LOCKS = (10_000, 100_000, 1_000_000)


def many_locks(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Raises ``VsyncError``."""
    for count in LOCKS if bench.options.full else LOCKS[:1]:
        with watched(bench.transport) as scene, Holder(scene.cluster["a"].url) as holder:
            with scene.measure("locks: take", count) as row:
                holder.lock([f"many/{number}" for number in range(count)], EX)
            yield row
