"""``ring_bench``: latency and throughput of ordered multicast messages, beside corosync.

A ring can be used in three ways, and all are measured: a *service* in the node's own thread (``via`` embedded), a
*group* of programs with an embedded node each (embedded, case "group"), and a group of clients of ``vsyncd``. One
member sends; every member looks at each message, its sender and its position. *Latency* is from submission to own
delivery. All traffic is encrypted.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from tests.lab.ring_bench.corosync import load as corosync_load
from tests.lab.ring_bench.corosync.load import CorosyncLoad
from tests.lab.ring_bench.costs import idle_percent
from tests.lab.ring_bench.opened import Opened
from tests.lab.ring_bench.ordering.bare_hop import ONE_BY_ONE, BareHop
from tests.lab.ring_bench.ordering.group_members import COUNT, ClientMembers, EmbeddedMembers, Members
from tests.lab.ring_bench.ordering.ring_load import WINDOWS, Nodes
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rounds import Measure, contest
from tests.lab.ring_bench.report.rows import Row, Sample, rows_of, sample
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.config import TransportConfig

WHATS = ("order-latency", "order-throughput", "order-after-idle", "idle-cpu")  #: rows that can be measured

Way = tuple[str, str]  #: via, case
HOP = "bare hop"
COROSYNC = "corosync"
BUSY = "the same, busy"
COLD_HOP = "bare hop, after idle"
AGREED = "agreed, vsyncd"
THROUGHPUT_S = 0.7
IDLE_S = 3.0
SILENCE_S = 1.0


@dataclass(frozen=True, slots=True)
class OrderingOptions(Options):
    """The options of ``ring_bench``."""

    nodes: int = 3
    size: int | None = None  #: of the messages, instead of the usual ones

    @property
    def latency_sizes(self) -> Sequence[int]:
        """Sizes of the messages whose latency is measured."""
        return self.sizes if self.full or self.size else (64,)

    @property
    def sizes(self) -> Sequence[int]:
        """Sizes of the messages whose throughput is measured."""
        if self.size:
            return (self.size,)
        return (64, 1000, 8000, 64_000) if self.full else tuple(WINDOWS)


def run(options: OrderingOptions, tell: Tell) -> tuple[Iterator[Row], dict[str, str]]:
    """Return the rows, which are measured as they are read, and which peers are not measured, and why."""
    why = corosync_load.missing() if options.peers else "not asked for (--peers)"
    if not why and options.nodes != 3:
        why = "it is compared with three nodes only"
    return _measured(options, tell, with_corosync=not why), {COROSYNC: why} if why else {}


def _measured(options: OrderingOptions, tell: Tell, with_corosync: bool) -> Iterator[Row]:
    if options.wants("order-latency", "order-throughput", "order-after-idle"):
        for transport in options.transports:
            with _Site(transport, options, tell, with_corosync) as site:
                yield from site.latency()
                yield from site.throughput()
                yield from site.after_idle()
    if options.wants("idle-cpu"):
        yield from _idle(options, tell)


class _Site(Opened):
    """Rings of one kind, started side by side and measured in turn."""

    def __init__(self, transport: str, options: OrderingOptions, tell: Tell, with_corosync: bool) -> None:
        self._transport = transport
        self._options = options
        self._tell = tell
        self._with_corosync = with_corosync

    def _open(self, stack: contextlib.ExitStack) -> None:
        options = self._options
        self._say("the rings are started")
        how = TransportConfig(self._transport, ClusterKey.generate())
        self._hop = stack.enter_context(BareHop())
        self._rings: dict[Way, Members | Nodes] = {
            ("embedded", "group"): stack.enter_context(EmbeddedMembers(how, options.nodes)),
            ("vsyncd", "group"): stack.enter_context(ClientMembers(self._transport, nodes=options.nodes)),
            ("embedded", "service"): stack.enter_context(Nodes(how, options.nodes)),
        }
        self._corosync = stack.enter_context(CorosyncLoad(encrypted=True)) if self._with_corosync else None

    def latency(self) -> Iterator[Row]:
        """Measure one message at a time."""
        if not self._options.wants("order-latency"):
            return
        for size in self._options.latency_sizes:
            entrants: dict[Way | str, Measure] = {
                way: partial(ring.latency, size) for way, ring in self._rings.items()
            }
            entrants[HOP] = partial(self._hop.latency, size, COUNT)
            if self._corosync is not None:
                entrants[COROSYNC] = partial(self._corosync.latency, size, COUNT)
            yield from self._rows("order-latency", "us", size, entrants)
        groups = {way: ring for way, ring in self._rings.items() if isinstance(ring, Members)}
        safe: dict[Way | str, Measure] = {
            (via, f"{case}, safe"): partial(members.latency, 64, "safe") for (via, case), members in groups.items()
        }
        safe[AGREED] = partial(groups["vsyncd", "group"].latency, 64)
        yield from self._rows("order-latency", "us", 64, safe)

    def throughput(self) -> Iterator[Row]:
        """Measure with many messages under way."""
        if not self._options.wants("order-throughput"):
            return
        for size in self._options.sizes:
            entrants: dict[Way | str, Measure] = {
                way: partial(ring.throughput, size, THROUGHPUT_S) for way, ring in self._rings.items()
            }
            if self._corosync is not None:
                entrants[COROSYNC] = partial(self._corosync.throughput, size, THROUGHPUT_S)
            else:
                entrants[ONE_BY_ONE] = partial(self._hop.rate, size, COUNT)
            yield from self._rows("order-throughput", "1/s", size, entrants)

    def after_idle(self) -> Iterator[Row]:
        """Measure a single message on a ring that was silent, beside those of a busy one."""
        if not self._options.wants("order-after-idle"):
            return
        for way, ring in self._rings.items():
            entrants: dict[Way | str, Measure] = {
                way: partial(_alone, ring),
                BUSY: partial(ring.latency, 64),
                COLD_HOP: partial(_cold, self._hop),
            }
            yield from self._rows("order-after-idle", "us", 64, entrants)

    def _rows(self, what: str, unit: str, size: int, entrants: Mapping[Way | str, Measure]) -> Iterator[Row]:
        """Measure in turn. Return a row for each way and peer."""
        names = {_text(who): measure for who, measure in entrants.items()}
        found = contest(names, self._options.rounds, lambda text: self._say(f"{what}, {size} B: {text}"))
        peers = {who: found[who] for who in entrants if isinstance(who, str)}
        for way in entrants:
            if not isinstance(way, str):
                via, case = way
                described = {
                    "what": what, "case": case, "nodes": self._options.nodes,
                    "transport": self._transport, "via": via, "size": size, "callers": 1, "unit": unit,
                }  # fmt: skip
                yield from rows_of(described, found[_text(way)], peers)

    def _say(self, text: str) -> None:
        self._tell(f"{self._transport}: {text}")


def _text(who: Way | str) -> str:
    return who if isinstance(who, str) else ", ".join(who)


def _alone(ring: Nodes | Members) -> Sample:
    return sample([ring.alone(64, SILENCE_S)])


def _cold(hop: BareHop) -> Sample:
    time.sleep(SILENCE_S)
    return hop.latency(64, 1)


def _idle(options: Options, tell: Tell) -> Iterator[Row]:
    """Measure the CPU time of a daemon in an idle ring. The floor is a program that only waits."""
    for transport in options.transports:
        found = contest({f"idle {transport}": partial(_idle_percent, transport)}, options.rounds, tell)
        described = {
            "what": "idle-cpu", "case": "", "nodes": 3, "transport": transport, "via": "vsyncd", "size": None,
            "callers": None, "unit": "%",
        }  # fmt: skip
        yield from rows_of(described, found[f"idle {transport}"], {"one core": Sample(100.0)})


def _idle_percent(transport: str) -> Sample:
    return Sample(idle_percent(transport, 1, IDLE_S))
