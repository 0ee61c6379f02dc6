"""A cluster with bystanders: clients that have no part in the heavy work, and notice how long it delays them."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import dlm
from dlm.bench.load.stalls import LATE_S, Sleepers, Span, net
from vsync.bench.worker_processes import Handler, Workers
from vsync.testing.local_cluster import LocalCluster

__all__ = ["LoadRow", "Watched", "watched"]

PACE_S = 0.005  #: between two operations of a bystander
WAIT_S = 100.0


@dataclass(slots=True)
class LoadRow:
    """One piece of work at one size."""

    case: str
    size: int
    seconds: float = 0.0
    pause_ms: float = 0.0  #: the longest lock and unlock of a bystander
    view_changes: int = 0
    note: str = ""
    net_ms: float = 0.0  #: the longest pause without the times in which a CPU stood still


class Watched:
    """A running cluster and its bystanders."""

    def __init__(self, cluster: LocalCluster, bystanders: Workers, sleepers: Sleepers) -> None:
        self.cluster = cluster
        self._bystanders = bystanders
        self._sleepers = sleepers

    @contextlib.contextmanager
    def measure(self, case: str, size: int, *, ring: bool = True) -> Iterator[LoadRow]:
        """Measure the block. The row has its figures afterwards; the block may write its ``note``.

        Bystanders lock a new name each time, which needs the token. With ``ring=False`` they keep to a private
        name. That is for blocks that kill a node: other grants wait for the grace period then, whatever the load.
        """
        row = LoadRow(case, size)
        self._bystanders.each("begin", ring)
        began = time.monotonic()
        yield row
        row.seconds = time.monotonic() - began
        for pauses, views in self._bystanders.each("end"):
            row.pause_ms = max(row.pause_ms, _longest_ms(pauses, []))
            row.net_ms = max(row.net_ms, _longest_ms(pauses, self._sleepers.stalls()))
            row.view_changes = max(row.view_changes, views)


def _longest_ms(pauses: Sequence[Span], stalls: Sequence[Span]) -> float:
    return max(net(pause, stalls) for pause in pauses) * 1000


@contextlib.contextmanager
def watched(transport: str, nodes: int = 3, at: Sequence[str] = ("a",)) -> Iterator[Watched]:
    """Start the nodes a, b, c, …, and a bystander's process at each node of ``at``. Raises ``VsyncError``."""
    with (
        LocalCluster(nodes, settings={"transport": transport}) as cluster,
        Workers((_stand_by, (cluster[name].url, name)) for name in at) as bystanders,
        Sleepers() as sleepers,
    ):
        yield Watched(cluster, bystanders, sleepers)


class _Bystander:
    """Locks and unlocks from ``begin`` to ``end``."""

    def __init__(self, locks: dlm.Client, node: str) -> None:
        self._locks = locks
        self._name = f"bystander/{node}"
        self._count = 0
        self._over = threading.Event()
        self._thread = ThreadPoolExecutor(1)

    def begin(self, ring: bool) -> None:
        self._pair(self._name)
        self._views_before = self._views()
        self._over.clear()
        self._pauses = self._thread.submit(self._watch, ring)

    def end(self) -> tuple[list[Span], int]:
        """Return the long pauses, and the number of view changes."""
        self.stop()
        return self._pauses.result(), self._views() - self._views_before

    def stop(self) -> None:
        self._over.set()

    def _watch(self, ring: bool) -> list[Span]:
        pauses, longest = [], 0.0
        while True:
            self._count += 1
            began, ended = self._pair(f"{self._name}/{self._count}" if ring else self._name)
            if ended - began > min(longest, LATE_S):
                pauses.append((began, ended))
                longest = ended - began
            if self._over.wait(PACE_S):
                return pauses

    def _pair(self, name: str) -> Span:
        began = time.monotonic()
        self._locks.acquire(name, timeout=WAIT_S, cache=False).release(wait=True)
        return began, time.monotonic()

    def _views(self) -> int:
        return int(
            self._locks.session.channel.call("node", "status", {}, WAIT_S)["ring"]["counters"][
                "operational_entered"
            ]
        )


@contextlib.contextmanager
def _stand_by(url: str, node: str) -> Iterator[Handler]:
    """The body of a bystander's process."""
    with dlm.connect(url, name="bystander") as locks:
        bystander = _Bystander(locks, node)
        try:
            yield lambda verb, *arguments: getattr(bystander, verb)(*arguments)
        finally:
            bystander.stop()
