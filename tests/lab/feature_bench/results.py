"""The options of a run, and how alternating rounds become lines with ratios."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.lab.ring_bench.report.rounds import Measure, take_turns
from tests.lab.ring_bench.report.rows import Sample, middle

THREADS, ASYNCIO, REMOTE, EMBEDDED = INTERFACES = "threads", "asyncio", "remote", "embedded"
BASE = "base"  #: threads, with the daemons and the library of another checkout
ETCD, ZOOKEEPER = "etcd", "zookeeper"
PEERS = {ETCD: "etcd-grpc", ZOOKEEPER: "kazoo"}  #: with their names in ``lock_bench``
RATE, TIME = "1/s", "ms"
HOPELESS = 0.5  #: a peer below this share of the other's rate in the first round is not measured again

Samples = Mapping[str, Sequence[Sample]]  #: of each system, in the order of the rounds


@dataclass(frozen=True)
class Options:
    """What to measure. ``only`` has patterns for the rows."""

    only: Sequence[str]
    systems: Sequence[str]
    base: Path | None
    rounds: int
    turn_s: float
    names: int
    memory: Path
    disk: Path

    def wants(self, row: str) -> bool:
        """True if the row is selected."""
        return any(fnmatch(row, pattern) for pattern in self.only or ["*"])


class Line(NamedTuple):
    """One system in one row. A ratio is the median of the rounds' ratios, and above 1 is better."""

    row: str
    system: str
    value: float
    unit: str
    cpu_us_per_op: float | None
    messages_per_op: float | None
    peer: str | None = None  #: the faster one
    ratio: float | None = None
    lowest_ratio: float | None = None
    highest_ratio: float | None = None
    ratio_to_base: float | None = None


def rates_in_turns(entrants: Mapping[str, Measure], rounds: int) -> Samples:
    """Measure in alternating order. A system without a recipe returns a rate of 0, and is left out."""
    found = {name: samples for name, samples in take_turns(entrants, 1).items() if samples[0].value}
    best = max((found[peer][0].value for peer in PEERS if peer in found), default=0)
    again = [name for name in reversed(found) if name not in PEERS or found[name][0].value >= HOPELESS * best]
    for name, samples in take_turns({name: entrants[name] for name in again}, rounds - 1).items():
        found[name] += samples
    return found


def lines(row: str, unit: str, found: Samples) -> Iterator[Line]:
    """Yield a line for each system."""

    def speeds(system: str) -> list[float]:
        return [each.value if unit == RATE else 1 / each.value for each in found[system]]

    def ratios(system: str, other: str) -> list[float]:
        return [ours / theirs for ours, theirs in zip(speeds(system), speeds(other), strict=True)]

    peers = [peer for peer in PEERS if peer in found]
    peer = max(peers, key=lambda each: (len(found[each]), median(speeds(each))), default=None)
    for system, samples in found.items():
        typical = middle(samples)
        line = Line(row, system, typical.value, unit, typical.cpu_us, typical.messages)
        if peer and system not in PEERS:
            each = ratios(system, peer)
            line = line._replace(peer=peer, ratio=median(each), lowest_ratio=min(each), highest_ratio=max(each))
        if BASE in found and system in INTERFACES:
            line = line._replace(ratio_to_base=median(ratios(system, BASE)))
        yield line
