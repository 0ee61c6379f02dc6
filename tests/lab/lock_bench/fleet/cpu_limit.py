"""Limits the CPU time of processes as a container's limit does, without root or cgroups."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence

from tests.lab.ring_bench.worker_processes import cpu_s

PERIOD_S = 0.1  #: that of Kubernetes
LOOK_S = 0.004


class _Quota:
    """Stops one process when it has used its time. An overdraft counts towards the next period."""

    def __init__(self, pid: int, seconds: float) -> None:
        self._pid, self._seconds = pid, seconds
        self._limit = cpu_s(pid) + seconds
        self._is_stopped = False

    def look(self, new_periods: int) -> None:
        used = cpu_s(self._pid)
        if new_periods:
            self._limit = min(self._limit + new_periods * self._seconds, used + self._seconds)
        self.set_stopped(used >= self._limit)

    def set_stopped(self, is_stopped: bool) -> None:
        if is_stopped != self._is_stopped:
            self._is_stopped = is_stopped
            os.kill(self._pid, signal.SIGSTOP if is_stopped else signal.SIGCONT)


@contextlib.contextmanager
def cpu_limit(pids: Sequence[int], millicores: int) -> Iterator[None]:
    """Give each of these child processes so much CPU time. None of them may be reaped within the block."""
    quotas = [_Quota(pid, PERIOD_S * millicores / 1000) for pid in pids]
    is_over = threading.Event()

    def enforce() -> None:
        period = int(time.monotonic() / PERIOD_S)
        while not is_over.wait(LOOK_S):
            previous, period = period, int(time.monotonic() / PERIOD_S)
            for quota in quotas:
                quota.look(period - previous)

    thread = threading.Thread(target=enforce, name="cpu limit")
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        for quota in quotas:
            quota.set_stopped(False)
