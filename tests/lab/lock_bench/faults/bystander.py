"""A bystander: a process that locks and releases a new name, pauses for 10 ms, and does it again."""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import os
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import NamedTuple

import dlm
from tests.lab.lock_bench.peers.etcd import Address, Etcd
from tests.lab.lock_bench.peers.services import Acquire
from tests.lab.ring_bench.worker_processes import Handler, Workers

Target = str | Address  #: where a bystander locks: the URL of a daemon, or the address of a member of etcd

PAUSE_S = 0.01
WAIT_S = 60.0
ETCD_TIMEOUT_S = 0.25  #: etcd itself would wait 7 s for a request that its dead leader had


class Seen(NamedTuple):
    """The time of each pair in µs, and the pairs a second."""

    times_us: list[float]
    rate: float


class Bystander(Workers):
    """``with`` starts and ends its process. ``beside``: the id of a process whose network namespace it enters."""

    def __init__(self, beside: int | None = None) -> None:
        super().__init__([(_stand_by, (beside,))])

    def watch(self, target: Target, event: Callable[[], object]) -> Seen:
        """Lock while ``event`` runs, and to the end of the last pair. One pair before that does not count."""
        self.ask(0, target)
        event()
        seen: Seen = self.ask(0, None)
        return seen


@contextlib.contextmanager
def _stand_by(beside: int | None) -> Iterator[Handler]:
    """The body of the process. A target begins a watch, and ``None`` ends it."""
    if beside is not None:
        _enter_network_of(beside)
    names = (f"bystander/{os.getpid()}/{number}" for number in itertools.count())
    over = threading.Event()

    def repeat(acquire: Acquire) -> Seen:
        times: list[float] = []
        began = time.monotonic()
        while not times or not over.is_set():
            asked = time.monotonic()
            _pair(acquire, next(names))
            times.append((time.monotonic() - asked) * 1e6)
            time.sleep(PAUSE_S)
        return Seen(times, len(times) / (time.monotonic() - began))

    def handle(target: Target | None) -> Seen | None:
        if target is None:
            over.set()
            with connection:
                return watches.pop().result()
        over.clear()
        acquire = _connect(connection, target)
        _pair(acquire, next(names))
        watches.append(pool.submit(repeat, acquire))
        return None

    watches: list[Future[Seen]] = []
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as connection:
        try:
            yield handle
        finally:
            over.set()


def _connect(stack: contextlib.ExitStack, target: Target) -> Acquire:
    if isinstance(target, str):
        locks = stack.enter_context(contextlib.closing(dlm.connect(target, name="bystander")))
        return lambda name: locks.acquire(name, timeout=WAIT_S)
    return stack.enter_context(contextlib.closing(Etcd(target, ETCD_TIMEOUT_S))).acquire


def _pair(acquire: Acquire, name: str) -> None:
    """Lock and release. If the node loses its locks meanwhile, the time of the next attempt counts, too."""
    while True:
        with contextlib.suppress(dlm.LockLost):
            acquire(name).release()
            return


def _enter_network_of(pid: int) -> None:
    """Move this thread, and those that it starts, into the network namespace of a process."""
    with open(f"/proc/{pid}/ns/net") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
            raise OSError(ctypes.get_errno(), f"cannot enter the network of process {pid}")
