"""The programs of the bench, a process each: members of a ``ReplicatedDict``, or of one of PySyncObj."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from tests.lab.ring_bench.ordering.embedded_ring import joined
from tests.lab.ring_bench.worker_processes import Handler
from vsync.client import client
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.replication.dictionary import ReplicatedDict
from vsync.runtime.node import Node
from vsync.transport.config import TransportConfig
from vsync.types import ClusterConfig

KEYS = 1000  #: that are written again and again
VALUE = bytes(64)
ENTRY_BYTES = 1000  #: of a value in a large state
WAIT_S = 100.0


@contextlib.contextmanager
def as_client(url: str) -> Iterator[Handler]:
    """A client of ``vsyncd``."""
    with client.connect(url, "bench") as session:
        yield _Member(session).handle


@contextlib.contextmanager
def as_node(config: ClusterConfig, options: TransportConfig) -> Iterator[Handler]:
    """A program with an embedded node."""
    with joined(config, options) as node:
        yield _Member(node).handle


class _Member:
    _shared: ReplicatedDict

    def __init__(self, node: client.Client | Node) -> None:
        self._node = node
        self._stop = threading.Event()
        self._times: list[int] = []

    def handle(self, what: str, *how: Any) -> Any:
        return getattr(self, what)(*how)

    def join(self, snapshot: str | None = None) -> tuple[float, int]:
        """Return the seconds until it has the state, and the most memory that this has taken."""
        before, began = _memory("VmRSS"), time.monotonic()
        self._shared = ReplicatedDict(self._node, "bench", snapshot=snapshot)
        self._shared.get(0, timeout=WAIT_S)
        return time.monotonic() - began, _memory("VmHWM") - before

    def close(self) -> tuple[float, int]:
        """Return the seconds until it has closed, and the most memory that this has taken."""
        with open("/proc/self/clear_refs", "w") as peak:
            peak.write("5")  # resets VmHWM
        before, began = _memory("VmRSS"), time.monotonic()
        self._shared.close()
        return time.monotonic() - began, _memory("VmHWM") - before

    def single(self, seconds: float) -> list[int]:
        return _one_at_a_time(lambda key: self._shared.set(key, VALUE), seconds)

    def many(self, seconds: float, under_way: int) -> float:
        futures = deque[Future[bool]]()
        return _rate(
            lambda key: futures.append(self._shared.submit(key, VALUE)),
            lambda: futures.popleft().result(WAIT_S),
            seconds,
            under_way,
        )

    def fill(self, size: int) -> None:
        keys = iter(range(KEYS, KEYS + size // ENTRY_BYTES))
        while some := list(itertools.islice(keys, 2000)):
            for future in [self._shared.submit(key, bytes(ENTRY_BYTES)) for key in some]:
                future.result(WAIT_S)

    def begin_writing(self) -> None:
        self._writer = threading.Thread(target=self._write, daemon=True)
        self._writer.start()

    def end_writing(self) -> list[int]:
        """Return the times of the writes since ``begin_writing``."""
        self._stop.set()
        self._writer.join()
        return self._times

    def ring(self) -> str:
        return str(self._node.status()["view"]["id"])

    def _write(self) -> None:
        while not self._stop.is_set():
            self._times += _one_at_a_time(lambda key: self._shared.set(key, VALUE), 0)


@contextlib.contextmanager
def as_pysyncobj(own: str, others: Sequence[str]) -> Iterator[Handler]:
    """A member of a Raft cluster in memory, tuned for speed."""
    from pysyncobj import SyncObj, SyncObjConf
    from pysyncobj.batteries import ReplDict

    shared, tuned = ReplDict(), SyncObjConf(appendEntriesUseBatch=False, autoTickPeriod=0.001)
    raft = SyncObj(own, list(others), tuned, consumers=[shared])

    errors: SimpleQueue[int] = SimpleQueue()

    def submit(key: int) -> None:
        shared.set(key, VALUE, callback=lambda _, error: errors.put(error))

    def confirm() -> None:
        if error := errors.get(timeout=WAIT_S):
            raise VsyncError(f"a write of PySyncObj has failed with {error}")

    tasks: dict[str, Callable[..., Any]] = {
        "leads": lambda: raft.isReady() and str(raft.getStatus()["leader"]) == own,
        "single": lambda seconds: _one_at_a_time(lambda key: shared.set(key, VALUE, sync=True), seconds),
        "many": lambda seconds, under_way: _rate(submit, confirm, seconds, under_way),
    }
    try:
        yield lambda what, *how: tasks[what](*how)
    finally:
        raft.destroy()


def _one_at_a_time(write: Callable[[int], object], seconds: float) -> list[int]:
    """Return the time of each write, in µs."""
    times: list[int] = []
    end = boot_us() + seconds * 1e6
    while (began := boot_us()) < end or not times:
        write(len(times) % KEYS)
        times.append(boot_us() - began)
    return times


def _rate(submit: Callable[[int], object], confirm: Callable[[], object], seconds: float, under_way: int) -> float:
    """Return confirmed writes a second. ``confirm`` waits for the oldest write that is under way."""
    began, sent = time.monotonic(), 0
    while time.monotonic() < began + seconds:
        if sent >= under_way:
            confirm()
        submit(sent % KEYS)
        sent += 1
    for _ in range(min(sent, under_way)):
        confirm()
    return sent / (time.monotonic() - began)


def _memory(field: str) -> int:
    """Return bytes."""
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith(field)) * 1024
