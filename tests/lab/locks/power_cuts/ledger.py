"""Judges counters and jobs by what the programs were told. It knows nothing about the nodes."""

from __future__ import annotations

import threading
from collections import Counter


class Ledger:
    """The record of one counter, to which each call adds 1, and of jobs that may each start once.

    A program calls ``begin`` before its call, and passes the result to ``added`` or ``read`` after it.
    """

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.counts = Counter[str]()
        self.started: set[int] = set()  #: the jobs
        self._numbers: set[int] = set()  # the results of additions
        self._highest = 0  # of all results
        self._possible = 0  # the additions that were made, or may have been
        self._mutex = threading.Lock()

    def begin(self, amount: int) -> int:
        """Return the lowest result that a call which begins now may get."""
        with self._mutex:
            self._possible += amount
            return self._highest + amount

    def refused(self) -> None:
        """An addition has failed with the promise that nothing was added."""
        with self._mutex:
            self._possible -= 1

    def added(self, lowest: int, number: int) -> None:
        with self._mutex:
            if number in self._numbers:
                self.violations.append(f"number {number} was returned twice")
            self._numbers.add(number)
            self._judge("additions", lowest, number)

    def read(self, lowest: int, number: int) -> None:
        with self._mutex:
            self._judge("reads", lowest, number)

    def start(self, job: int) -> None:
        with self._mutex:
            if job in self.started:
                self.violations.append(f"job {job} has started twice")
            self.started.add(job)
            self.counts["jobs"] += 1

    def _judge(self, kind: str, lowest: int, number: int) -> None:
        if number < lowest:
            self.violations.append(f"a confirmed addition is lost: the result is {number}, not at least {lowest}")
        if number > self._possible:
            self.violations.append(f"the counter shows {number} after at most {self._possible} additions")
        self._highest = max(self._highest, number)
        self.counts[kind] += 1
