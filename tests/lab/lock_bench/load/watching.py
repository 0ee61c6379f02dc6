"""A cluster with bystanders: clients that have no part in the heavy work, and notice how long it delays them."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

import dlm
import vsync
from tests.lab.lock_bench.load.stalls import LATE_S, Sleepers, Span, net
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster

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
    ring_ms: float | None = None  #: the longest way of a bystander's group message; ``None``: not measured
    ring_net_ms: float | None = None  #: the same without the times in which a CPU stood still
    extra_views: int | None = None  #: the view changes that the work does not cause on purpose


class Watched:
    """A running cluster and its bystanders."""

    def __init__(self, cluster: LocalCluster, bystanders: Workers, senders: Workers, sleepers: Sleepers) -> None:
        self.cluster = cluster
        self._bystanders = bystanders
        self._senders = senders
        self._sleepers = sleepers

    @contextlib.contextmanager
    def measure(self, case: str, size: int, *, ring: bool = True, may_lose: bool = False) -> Iterator[LoadRow]:
        """Measure the block. The row has its figures afterwards; the block may write its ``note``.

        Bystanders lock a new name each time, which needs the token. With ``ring=False`` they keep to a private
        name. That is for blocks that kill a node: other grants wait for the grace period then, whatever the load.
        A lock that a bystander loses is an error; with ``may_lose`` it is a note.
        """
        row = LoadRow(case, size)
        self._bystanders.each("begin", ring)
        self._senders.each("begin")
        began = time.monotonic()
        yield row
        row.seconds = time.monotonic() - began
        for pauses, views, loss in self._bystanders.each("end"):
            if loss and not may_lose:
                raise VsyncError(loss)
            row.note = loss or row.note
            row.pause_ms = max(row.pause_ms, _longest_ms(pauses, []))
            row.net_ms = max(row.net_ms, _longest_ms(pauses, self._sleepers.stalls()))
            row.view_changes = max(row.view_changes, views)
        for pauses in self._senders.each("end"):
            row.ring_ms = _longest_ms(pauses, [])
            row.ring_net_ms = _longest_ms(pauses, self._sleepers.stalls())


def _longest_ms(pauses: Sequence[Span], stalls: Sequence[Span]) -> float:
    return max(net(pause, stalls) for pause in pauses) * 1000


@contextlib.contextmanager
def watched(
    transport: str | LocalCluster, nodes: int = 3, at: Sequence[str] = ("a",), sender: bool = False
) -> Iterator[Watched]:
    """Start the nodes a, b, c, …, and a bystander's process at each node of ``at``. Raises ``VsyncError``.

    With ``sender`` one more bystander sends group messages at node a. These need the ring, but no lock service.
    A cluster that has not started may stand in place of the transport.
    """
    cluster = LocalCluster(nodes, settings={"transport": transport}) if isinstance(transport, str) else transport
    with (
        cluster,
        Workers((_stand_by, (cluster[name].url, name)) for name in at) as bystanders,
        Workers([(_send, (cluster["a"].url,))] if sender else []) as senders,
        Sleepers() as sleepers,
    ):
        yield Watched(cluster, bystanders, senders, sleepers)


class _Repeater:
    """Repeats an operation in a thread from ``begin`` to ``end``."""

    def __init__(self) -> None:
        self._over = threading.Event()
        self._thread = ThreadPoolExecutor(1)

    def begin(self, operation: Callable[[], None]) -> None:
        self._over.clear()
        self._pauses = self._thread.submit(self._watch, operation)

    def end(self) -> list[Span]:
        """Return the long pauses."""
        self.stop()
        return self._pauses.result()

    def stop(self) -> None:
        self._over.set()

    def _watch(self, operation: Callable[[], None]) -> list[Span]:
        pauses, longest = [], 0.0
        while True:
            began = time.monotonic()
            operation()
            ended = time.monotonic()
            if ended - began > min(longest, LATE_S):
                pauses.append((began, ended))
                longest = ended - began
            if self._over.wait(PACE_S):
                return pauses


class _Bystander:
    """Locks and unlocks from ``begin`` to ``end``."""

    def __init__(self, locks: dlm.Client, node: str) -> None:
        self._locks = locks
        self._name = f"bystander/{node}"
        self._count = 0
        self._repeater = _Repeater()

    def begin(self, ring: bool) -> None:
        self._loss = ""
        self._pair(ring=False)
        self._views_before = self._views()
        self._repeater.begin(partial(self._pair, ring))

    def end(self) -> tuple[list[Span], int, str]:
        """Return the long pauses, the number of view changes, and the text of the last loss of a lock."""
        return self._repeater.end(), self._views() - self._views_before, self._loss

    def stop(self) -> None:
        self._repeater.stop()

    def _pair(self, ring: bool) -> None:
        self._count += 1
        name = f"{self._name}/{self._count}" if ring else self._name
        try:
            self._locks.acquire(name, timeout=WAIT_S, cache=False).release(wait=True)
        except dlm.LockLost as e:
            self._loss = str(e)

    def _views(self) -> int:
        return int(
            self._locks._latest_session.channel.call("node", "status", {}, WAIT_S)["ring"]["counters"][
                "operational_entered"
            ]
        )


@contextlib.contextmanager
def _stand_by(url: str, node: str) -> Iterator[Handler]:
    """The body of a bystander's process."""
    with contextlib.closing(dlm.connect(url, name="bystander")) as locks:
        bystander = _Bystander(locks, node)
        try:
            yield lambda verb, *arguments: getattr(bystander, verb)(*arguments)
        finally:
            bystander.stop()


@contextlib.contextmanager
def _send(url: str) -> Iterator[Handler]:
    """The body of the process of a bystander that sends group messages."""

    def message() -> None:
        group.send(b"bystander", wait=True, timeout=WAIT_S)
        next(event for event in group if isinstance(event, vsync.Message))

    with vsync.connect(url, "bystander") as client, client.join("bystander") as group:
        repeater = _Repeater()
        try:
            yield lambda verb: repeater.begin(message) if verb == "begin" else repeater.end()
        finally:
            repeater.stop()
