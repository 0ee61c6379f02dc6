"""The processes that fill a large table, and that lock as bystanders. The functions are bodies for ``Workers``."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import dlm
from tests.lab.feature_bench.callers import WAIT_S
from tests.lab.lock_bench.peers.etcd_grpc import EtcdGrpc
from tests.lab.ring_bench.worker_processes import Handler

BATCH = 100
PAUSE_S = 0.005  #: between two locks of a bystander


class _User:
    def __init__(self, lock_and_release: Callable[[str], None], lock_all: Callable[[list[str]], object]) -> None:
        self._lock_and_release, self._lock_all = lock_and_release, lock_all
        self._names = (f"orders/{number:012}" for number in itertools.count())
        self._held: list[object] = []
        self._stop = threading.Event()

    def handle(self, command: str, *arguments: Any) -> Any:
        return getattr(self, command)(*arguments)

    def take(self, count: int) -> None:
        """Lock new names in batches, and keep them."""
        names = itertools.islice(self._names, count)
        while batch := list(itertools.islice(names, BATCH)):
            self._held.append(self._lock_all(batch))

    def start_locking(self) -> None:
        self._stop.clear()
        self._times = ThreadPoolExecutor(1).submit(self._lock_new_names)

    def stop_locking(self) -> list[float]:
        """Return the time of each lock and release, in µs."""
        self._stop.set()
        return self._times.result()

    def _lock_new_names(self) -> list[float]:
        times: list[float] = []
        while not (self._stop.wait(PAUSE_S) and times):
            began = time.monotonic()
            self._lock_and_release(f"bystander/{began}")
            times.append((time.monotonic() - began) * 1e6)
        return times


@contextmanager
def as_dlm_user(url: str) -> Iterator[Handler]:
    """A client of a daemon."""
    locks = dlm.Client(url)
    yield _User(
        lambda name: locks.acquire(name, timeout=WAIT_S).release(wait=True),
        lambda names: locks.acquire_all(*names, timeout=WAIT_S),
    ).handle


@contextmanager
def as_etcd_user(ports: Sequence[int]) -> Iterator[Handler]:
    """A client of etcd's leader."""
    etcd = EtcdGrpc(ports, PAUSE_S)
    yield _User(
        lambda name: etcd.acquire(name).release(), lambda names: etcd.create(name.encode() for name in names)
    ).handle
