"""The programs of the bench, a process each: members of a ``ReplicatedDict``, and a locker."""

from __future__ import annotations

import contextlib
import itertools
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import dlm
import vsync
from tests.lab.ring_bench.worker_processes import Handler
from vsync import ReplicatedDict
from vsync.helpers.clock import boot_us

KEYS = 1000  #: that are written again and again
VALUE = bytes(64)
ENTRY_BYTES = 1000  #: of a value in a large state
WAIT_S = 100.0
LOCK_PAUSE_S = 0.002


class _Program:
    """Times the calls in ``calls``, each of which takes a key."""

    calls: dict[str, Callable[[int], object]]

    def __init__(self) -> None:
        self._stop = threading.Event()
        self._times: list[int] = []

    def handle(self, what: str, *how: Any) -> Any:
        return getattr(self, what)(*how)

    def begin(self, call: str, pause_s: float = 0) -> None:
        """Repeat a call until ``end``."""

        def repeat() -> None:
            while not self._stop.wait(pause_s):
                began = boot_us()
                self.calls[call](len(self._times) % KEYS)
                self._times.append(boot_us() - began)

        self._stop, self._times = threading.Event(), []
        self._thread = threading.Thread(target=repeat, daemon=True)
        self._thread.start()

    def end(self) -> list[int]:
        """Return the times of the calls since ``begin``, in µs."""
        self._stop.set()
        self._thread.join()
        return self._times


class _Member(_Program):
    _shared: ReplicatedDict

    def __init__(self, session: vsync.Client) -> None:
        super().__init__()
        self._session = session
        self.calls = {"write": lambda key: self._shared.set(key, VALUE)}

    def join(self) -> tuple[float, int]:
        """Return the seconds until it has the state, and the most memory that this has taken."""
        before, began = _memory("VmRSS"), time.monotonic()
        self._shared = ReplicatedDict(self._session, "bench")
        self._shared.get(0, timeout=WAIT_S)
        return time.monotonic() - began, _memory("VmHWM") - before

    def close(self) -> None:
        self._shared.close()

    def submitted(self, under_way: int, seconds: float) -> float:
        """Return the confirmed writes per second."""
        futures, began, sent = deque[Future[bool]](), time.monotonic(), 0
        while time.monotonic() < began + seconds:
            if sent >= under_way:
                futures.popleft().result(WAIT_S)
            futures.append(self._shared.submit(sent % KEYS, VALUE))
            sent += 1
        futures[-1].result(WAIT_S)
        return sent / (time.monotonic() - began)

    def fill(self, size: int) -> None:
        keys = iter(range(KEYS, KEYS + size // ENTRY_BYTES))
        while some := list(itertools.islice(keys, 2000)):
            for future in [self._shared.submit(key, os.urandom(ENTRY_BYTES)) for key in some]:
                future.result(WAIT_S)


@contextlib.contextmanager
def as_member(url: str) -> Iterator[Handler]:
    """A client of ``vsyncd``."""
    with vsync.connect(url, "bench") as session:
        yield _Member(session).handle


@contextlib.contextmanager
def as_locker(url: str, other_url: str) -> Iterator[Handler]:
    """Takes a lock that two nodes share, so that each call needs the ring."""
    with contextlib.closing(dlm.connect(url)) as locks, contextlib.closing(dlm.connect(other_url)) as other:
        program = _Program()
        program.calls = {"lock": lambda _: locks.acquire("bench", cache=False, timeout=WAIT_S).release()}
        with other.lock("bench", dlm.Mode.NL, timeout=WAIT_S):
            yield program.handle


def _memory(field: str) -> int:
    """Return bytes."""
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith(field)) * 1024
