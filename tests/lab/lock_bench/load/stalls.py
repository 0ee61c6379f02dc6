"""The times in which a CPU stands still for everybody, as it does when a virtual machine waits for its host.

A sleeper on each CPU notes when it wakes late. It has real-time priority, so no busy process delays it.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Iterable, Iterator

from tests.lab.ring_bench.worker_processes import Handler, Workers

SLEEP_S = 0.005
LATE_S = 0.02  #: a shorter delay is no stall
MOST_CPUS = 4  #: with more, a stall of one says little about the cluster

Span = tuple[float, float]  #: start and end, by ``time.monotonic``


class Sleepers(Workers):
    """One process for each CPU. They find nothing without the right to real-time priority."""

    def __init__(self) -> None:
        cpus = os.sched_getaffinity(0)
        super().__init__((_sleeper, (cpu,)) for cpu in cpus if len(cpus) <= MOST_CPUS)

    def stalls(self) -> list[Span]:
        """Return the stalls so far."""
        return [stall for of_cpu in self.each("stalls") for stall in of_cpu]


def net(pause: Span, stalls: Iterable[Span]) -> float:
    """Return the seconds of a pause in which no CPU stood still."""
    reached, end = pause
    seconds = end - reached
    for first, last in sorted(stalls):
        first, last = max(first, reached), min(last, end)
        if first < last:
            seconds -= last - first
            reached = last
    return seconds


@contextlib.contextmanager
def _sleeper(cpu: int) -> Iterator[Handler]:
    stalls: list[Span] = []
    with contextlib.suppress(PermissionError):
        os.sched_setaffinity(0, {cpu})
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        threading.Thread(target=_sleep, args=(stalls,), daemon=True).start()
    yield lambda _: stalls.copy()


def _sleep(stalls: list[Span]) -> None:
    now = time.monotonic()
    while True:
        due = now + SLEEP_S
        time.sleep(SLEEP_S)
        if (now := time.monotonic()) - due > LATE_S:
            stalls.append((due, now))
