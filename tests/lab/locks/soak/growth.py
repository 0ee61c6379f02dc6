"""Measures the memory, descriptors and threads of processes, and judges whether they grow."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from statistics import median_low
from typing import NamedTuple

SHORTEST_S = 150  #: in a shorter run the buffers are still filling
SLACK = {"memory": 2048, "descriptors": 8, "threads": 8}


class Sample(NamedTuple):
    """One process at one time. ``memory`` is in KiB, without mapped files, which the kernel drops as it likes."""

    seconds: float
    process: str
    memory: int
    descriptors: int
    threads: int


class Trend(NamedTuple):
    """``early`` is the highest value in the first half of the run, ``late`` the median of the last quarter.

    So neither a buffer that fills at the start nor a peak during a fault counts as growth.
    """

    process: str
    what: str
    early: int
    late: int

    @property
    def grows(self) -> bool:
        """True if the difference is more than chance explains."""
        return self.late > self.early + SLACK[self.what]

    def __str__(self) -> str:
        return f"{self.what} {self.early} to {self.late}{' KiB' if self.what == 'memory' else ''}"


def measure(seconds: float, process: str, pid: int) -> Sample:
    """Measure a child of this process. It has no memory if it has just ended."""
    lines = map(str.split, Path(f"/proc/{pid}/status").read_text().splitlines())
    status = {words[0]: words[1] for words in lines if len(words) > 1}
    memory = int(status.get("RssAnon:", status.get("VmRSS:", 0))) + int(status.get("VmSwap:", 0))
    descriptors = len(os.listdir(f"/proc/{pid}/fd")) if memory else 0
    return Sample(round(seconds, 1), process, memory, descriptors, int(status["Threads:"]))


def trends(samples: Iterable[Sample]) -> list[Trend]:
    """Return the trends of the processes that were measured for long enough. The samples are in order of time."""
    processes: dict[str, list[Sample]] = defaultdict(list)
    for sample in samples:
        processes[sample.process].append(sample)
    found = []
    for process, own in processes.items():
        if own[-1].seconds - own[0].seconds >= SHORTEST_S:
            for what in SLACK:
                values = [getattr(sample, what) for sample in own]
                early, late = values[: len(values) // 2], values[len(values) * 3 // 4 :]
                found.append(Trend(process, what, max(early), median_low(late)))
    return found
