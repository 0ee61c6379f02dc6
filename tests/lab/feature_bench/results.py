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
ETCD, ZOOKEEPER = "etcd-grpc", "kazoo"  #: their names in ``lock_bench``
PLAIN, TLS, MEMORY = "plain", "tls", "memory"  #: how a peer is deployed; the first two have their logs on the disk
RATE, TIME = "1/s", "ms"
HOPELESS = 0.5  #: a peer below this share of its rival's rate in the first round is not measured again


class Peer(NamedTuple):
    """Another system. Peers with the same deployment are rivals, of which the faster one counts."""

    service: str
    deployment: str


PEERS = {
    "etcd": Peer(ETCD, PLAIN),
    "zookeeper": Peer(ZOOKEEPER, PLAIN),
    "etcd-tls": Peer(ETCD, TLS),
    "etcd-memory": Peer(ETCD, MEMORY),
    "zookeeper-memory": Peer(ZOOKEEPER, MEMORY),
}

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
    nodes: int
    memory: Path
    disk: Path

    def wants(self, row: str, by_default: bool = True) -> bool:
        """True if the row is selected."""
        return any(fnmatch(row, pattern) for pattern in self.only) if self.only else by_default

    def directory(self, system: str) -> Path:
        """Return where the servers of a system keep their data."""
        return self.memory if is_in_memory(system) else self.disk


class Line(NamedTuple):
    """One system in one row. A ratio is the median of the rounds' ratios, and above 1 is better."""

    row: str
    system: str
    value: float
    unit: str
    cpu_us_per_op: float | None
    messages_per_op: float | None
    frames_per_op: float | None
    peer: str | None = None  #: the faster one
    ratio: float | None = None
    lowest_ratio: float | None = None
    highest_ratio: float | None = None
    ratio_to_memory: float | None = None  #: to the faster peer with its log in memory
    ratio_to_base: float | None = None


def is_in_memory(system: str) -> bool:
    """True for a peer that has its log in memory."""
    return system in PEERS and PEERS[system].deployment == MEMORY


def rates_in_turns(entrants: Mapping[str, Measure], rounds: int) -> Samples:
    """Measure in alternating order. A system without a recipe returns a rate of 0, and is left out."""
    found = {name: samples for name, samples in take_turns(entrants, 1).items() if samples[0].value}
    again = [name for name in reversed(found) if not _is_hopeless(name, found)]
    for name, samples in take_turns({name: entrants[name] for name in again}, rounds - 1).items():
        found[name] += samples
    return found


def lines(row: str, unit: str, found: Samples) -> Iterator[Line]:
    """Yield a line for each system."""

    def speeds(system: str) -> list[float]:
        return [each.value if unit == RATE else 1 / each.value for each in found[system]]

    def ratios(system: str, other: str) -> list[float]:
        return [ours / theirs for ours, theirs in zip(speeds(system), speeds(other), strict=True)]

    def fastest(deployment: str) -> str | None:
        peers = _deployed(deployment, found)
        return max(peers, key=lambda each: (len(found[each]), median(speeds(each))), default=None)

    for system, samples in found.items():
        typical = middle(samples)
        line = Line(row, system, typical.value, unit, typical.cpu_us, typical.messages, typical.frames)
        if system not in PEERS and (peer := fastest(TLS if system == REMOTE else PLAIN)):
            each = ratios(system, peer)
            line = line._replace(peer=peer, ratio=median(each), lowest_ratio=min(each), highest_ratio=max(each))
        if system not in PEERS and system != REMOTE and (peer := fastest(MEMORY)):
            line = line._replace(ratio_to_memory=median(ratios(system, peer)))
        if BASE in found and system in INTERFACES:
            line = line._replace(ratio_to_base=median(ratios(system, BASE)))
        yield line


def _deployed(deployment: str, found: Samples) -> list[str]:
    return [name for name, peer in PEERS.items() if name in found and peer.deployment == deployment]


def _is_hopeless(system: str, found: Samples) -> bool:
    rivals = _deployed(PEERS[system].deployment, found) if system in PEERS else []
    return any(found[system][0].value < HOPELESS * found[rival][0].value for rival in rivals)
