"""Deferred work on groups: one queue for each group, carried out in portions.

Groups do not wait for each other. A group with a new message or request goes ahead of those that only wait for
their part of a view change.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator

PORTION = 500  #: units of work for one input of the node; a unit is about one small push
PAUSE_US = 1  #: between two portions
MAX_BYTES = 32 << 20  #: of messages that wait. Beyond it, each new one makes room for itself, and the ring waits
JOB_BYTES = 600  #: what a job takes besides its message

#: Is called with the group. Wherever it may be interrupted, it yields the units of work that it has done.
Job = Callable[[str], Iterator[int]]


class Backlog:
    """Runs the jobs of each group in the order in which they were added.

    A portion shrinks with ``cpus``, which returns ``Host.cpus``. A whole one could take several periods of a small
    CPU quota, and the node would miss roll calls meanwhile.
    """

    def __init__(self, cpus: Callable[[], float] = lambda: 1.0) -> None:
        self.portion, self._cpus = PORTION, cpus
        self.pause = PAUSE_US
        self.due: int | None = None  #: when ``fire`` has something to do
        self.queues: dict[str, list[tuple[Job, int]]] = {}  #: jobs with their bytes; no queue is empty
        self.bytes = 0
        self._begun: dict[str, Iterator[int]] = {}  #: the first job of a queue, if it was interrupted
        self._soon: OrderedDict[str, None] = OrderedDict()
        self._later: OrderedDict[str, None] = OrderedDict()
        self._credit = 0
        self._now = -1

    def add(self, group: str, job: Job, now: int, size: int = 0, hurries: bool = True) -> None:
        """Run a job now, as far as the portion goes. It keeps ``size`` bytes until it is done.

        Unless it ``hurries``, it leaves earlier jobs of its group to ``fire``.
        """
        hurries = hurries or group not in self.queues
        if now != self._now:
            self._now, self._credit = now, math.ceil(self.portion * self._cpus())
        if not self.queues and self._credit > 0 and self._run(group, job(group)):
            return
        size += JOB_BYTES
        self.queues.setdefault(group, []).append((job, size))
        room = max(self.bytes, MAX_BYTES)
        self.bytes += size
        self._soon[group] = None
        while group in self.queues and ((hurries and self._credit > 0) or self.bytes > room):
            self._step(group)
        self._plan(now)

    def sweep(self, groups: Iterable[str], job: Job, now: int) -> None:
        """Run one job for each of many groups."""
        entry, queues, later = (job, 0), self.queues, self._later
        for group in groups:
            if group in queues:
                queues[group].append(entry)
            else:
                queues[group], later[group] = [entry], None
        if now != self._now:
            self._now, self._credit = now, math.ceil(self.portion * self._cpus())
        self._serve(later)
        self._plan(now)

    def fire(self, now: int) -> None:
        """Do the next portion. Sweeps get half of it, so that they end however busy other groups are."""
        for line in (self._soon, self._later):
            self._credit = math.ceil(self.portion * self._cpus() / 2)
            self._serve(line)
        self.due = None
        self._plan(now)

    def _plan(self, now: int) -> None:
        self.due = (self.due or now + self.pause) if self.queues else None

    def _serve(self, line: OrderedDict[str, None]) -> None:
        while line and self._credit > 0:
            group = next(iter(line))
            line.move_to_end(group)
            self._step(group)

    def _run(self, group: str, steps: Iterator[int]) -> bool:
        """Go on with a job. Return false if the portion ends before it."""
        self._credit -= 1
        for units in steps:
            self._credit -= units
            if self._credit <= 0:
                self._begun[group] = steps
                return False
        return True

    def _step(self, group: str) -> None:
        """Go on with the first job of a group, until it or the portion ends."""
        queue = self.queues[group]
        steps = self._begun.pop(group, None) or queue[0][0](group)
        if not self._run(group, steps):
            return
        self.bytes -= queue.pop(0)[1]
        if not queue:
            del self.queues[group]
            self._soon.pop(group, None)
            self._later.pop(group, None)
