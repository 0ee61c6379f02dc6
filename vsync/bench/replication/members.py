"""The programs of the bench, a process each: members of a ``ReplicatedDict``, or of one of PySyncObj."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from vsync.bench.ordering.embedded_ring import joined
from vsync.bench.worker_processes import Handler
from vsync.client import client
from vsync.clock import boot_us
from vsync.errors import VsyncError
from vsync.replication.dictionary import ReplicatedDict
from vsync.runtime.node import Node
from vsync.transport.config import TransportConfig
from vsync.types import ClusterConfig

__all__ = ["as_client", "as_node", "as_pysyncobj"]

KEYS = 1000  #: that are written again and again
VALUE = bytes(64)
ENTRY_BYTES = 1000  #: of a value in a large state
WAIT_S = 100.0

Submit = Callable[[int, Callable[..., None]], object]  #: writes a key, and calls back when that is confirmed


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

    def join(self) -> tuple[float, int]:
        """Return the seconds until it has the state, and the most memory that this has taken."""
        before, began = _memory("VmRSS"), time.monotonic()
        self._shared = ReplicatedDict(self._node, "bench")
        self._shared.get(0, timeout=WAIT_S)
        return time.monotonic() - began, _memory("VmHWM") - before

    def single(self, seconds: float) -> list[int]:
        return _one_at_a_time(lambda key: self._shared.set(key, VALUE), seconds)

    def many(self, seconds: float, under_way: int) -> float:
        return _rate(lambda key, done: self._shared.submit(key, VALUE).add_done_callback(done), seconds, under_way)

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

    def submit(key: int, done: Callable[..., None]) -> None:
        shared.set(key, VALUE, callback=lambda _, error: done(failed=bool(error)))

    tasks: dict[str, Callable[..., Any]] = {
        "leads": lambda: raft.isReady() and str(raft.getStatus()["leader"]) == own,
        "single": lambda seconds: _one_at_a_time(lambda key: shared.set(key, VALUE, sync=True), seconds),
        "many": lambda seconds, under_way: _rate(submit, seconds, under_way),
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


def _rate(submit: Submit, seconds: float, under_way: int) -> float:
    """Return confirmed writes a second. A tenth of those under way is replaced at a time."""
    confirmed, changed, step = [0], threading.Event(), max(under_way // 10, 1)

    def done(future: Any = None, failed: bool = False) -> None:
        confirmed[0] += not failed and (future is None or future.exception() is None)
        if confirmed[0] % step == 0:
            changed.set()

    def wait_for(count: int) -> None:
        while confirmed[0] < count:
            if not changed.wait(WAIT_S):
                raise VsyncError("writes have failed")
            changed.clear()

    began, sent = time.monotonic(), 0
    while time.monotonic() < began + seconds:
        wait_for(sent + step - under_way)
        for key in range(sent, sent + step):
            submit(key % KEYS, done)
        sent += step
    wait_for(sent)
    return sent / (time.monotonic() - began)


def _memory(field: str) -> int:
    """Return bytes."""
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith(field)) * 1024
