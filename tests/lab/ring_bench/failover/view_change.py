"""``ring_bench view-change``: how long it takes from a fault to the view that follows, at the last surviving node.

Each round disturbs another node, so that every third one is the representative. The clock is CLOCK_BOOTTIME, read
before the fault and by each watching session when the view arrives. So a figure contains what a program on the
cluster sees: signal, detection, membership change, the daemon's socket. ``restart`` includes the start of the
process.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tests.lab.ring_bench.corosync.cluster import CorosyncSubject
from tests.lab.ring_bench.failover.link_cut import LinkCut, summary
from tests.lab.ring_bench.failover.subject import CabledSubject, LocalSubject
from tests.lab.ring_bench.report.options import Tell
from vsync.helpers.clock import boot_us

TIMEOUT_S = 60.0
Subject = LocalSubject | CorosyncSubject

#: What is measured, in words.
FAULTS = {
    "kill": "kill -9 of a daemon, until the survivors' view",
    "terminate": "SIGTERM (graceful leave), until the others' view",
    "stop": "SIGSTOP (a silent host), until the survivors' view",
    "cont": "SIGCONT, until the view of all",
    "restart": "start of a killed daemon, until the view of all",
}

#: The same for clusters whose nodes have cables.
CABLE_FAULTS = {
    "cut": "cable of a node cut, until the survivors' view",
    "mend": "cable put in again, until the view of all",
}


@dataclass(slots=True)
class Measured:
    """Milliseconds of one cluster, by fault; and the effect on messages when one of two links was cut."""

    subject: str
    times_ms: dict[str, list[float]] = field(default_factory=dict)
    link_cuts: list[LinkCut] = field(default_factory=list)

    def median(self, fault: str) -> float | None:
        """Return the median of the rounds; ``None`` if it was not measured."""
        times = self.times_ms.get(fault)
        return statistics.median(times) if times else None

    def to_json(self) -> dict[str, Any]:
        """Return medians and all single times."""
        medians = {fault: round(statistics.median(times), 1) for fault, times in self.times_ms.items()}
        times = {fault: [round(t, 1) for t in times] for fault, times in self.times_ms.items()}
        cuts = {"link_cut": summary(self.link_cuts)} if self.link_cuts else {}
        return {"subject": self.subject, "median_ms": medians, "times_ms": times, **cuts}


def measure(name: str, subject: Subject, rounds: int, tell: Tell = lambda text: None) -> Measured:
    """Measure all faults, ``rounds`` times. Raises ``NotSeen``."""
    measured = Measured(name)
    _repeat(measured, subject.names, partial(_round, subject), rounds, tell)
    return measured


def measure_cables(measured: Measured, subject: CabledSubject | CorosyncSubject, rounds: int, tell: Tell) -> None:
    """Measure the faults of cables, in addition. Raises ``NotSeen``."""
    _repeat(measured, subject.names, partial(_cable_round, subject), rounds, tell)


def _repeat(
    measured: Measured,
    names: Sequence[str],
    one: Callable[[str], Iterator[tuple[str, int]]],
    rounds: int,
    tell: Tell,
) -> None:
    for number in range(rounds):
        victim = names[number % len(names)]
        tell(f"{measured.subject}: round {number + 1} of {rounds}, node {victim}")
        for fault, spent in one(victim):
            measured.times_ms.setdefault(fault, []).append(spent / 1000)


def _round(subject: Subject, victim: str) -> Iterator[tuple[str, int]]:
    others = [name for name in subject.names if name != victim]
    subject.settle()
    yield "stop", _timed(subject, victim, subject.stop, others)
    yield "cont", _timed(subject, victim, subject.cont, subject.names)
    subject.settle()
    yield "kill", _timed(subject, victim, subject.kill, others)
    yield "restart", _timed(subject, victim, subject.restart, subject.names)
    subject.settle()
    yield "terminate", _timed(subject, victim, subject.leave, others)
    subject.restart(victim)


def _cable_round(subject: CabledSubject | CorosyncSubject, victim: str) -> Iterator[tuple[str, int]]:
    others = [name for name in subject.names if name != victim]
    subject.settle()
    yield "cut", _timed(subject, victim, subject.network.cut, others)
    yield "mend", _timed(subject, victim, subject.network.mend, subject.names)


def _timed(subject: Subject, victim: str, act: Callable[[str], object], members: Sequence[str]) -> int:
    """Return the µs from the fault until all nodes but the victim have a view of ``members``."""
    with subject.watch([name for name in subject.names if name != victim]) as watch:
        began = boot_us()
        act(victim)
        return watch.until(members, TIMEOUT_S) - began
