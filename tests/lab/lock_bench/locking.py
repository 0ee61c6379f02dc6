"""The cost of a lock and unlock, compared with other lock services.

- *private*: only this node knows the name; *shared*: another node has an NL lock on it all the time, so that each
  operation is one ordered message.
- *handle*: ``acquire`` and ``release`` without a wait for its message; *awaited*: ``release(wait=True)``; *with*:
  ``with lock:``; *conversion*: NL to EX and back on a lock that stays. None of these locks is cached.
- *cached*, *cached with*: *handle* and *with* with ``cache=True``; *default with*: *with* without options.
- ``via`` embedded: the caller has a node in its own process; vsyncd: it is a client.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial

from tests.lab.lock_bench.callers import MANY, Callers, at_daemons, by_time, callers_text, of_peer, share
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.pairs import MULTI, embedded
from tests.lab.lock_bench.peers.services import PEERS, Server, present_peers
from tests.lab.ring_bench.opened import Opened
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row
from vsync.testing.local_cluster import free_ports

PAIRS_S = 0.4
REDIS = "redis-py"
ONE = "one name"


class Locking(Opened):
    """A cluster of daemons, one of programs with nodes, and the peers, side by side; ``with`` ends them."""

    def __init__(self, bench: Bench) -> None:
        self._bench = bench
        self._peers: dict[str, dict[int, Callers]] = {}

    def _open(self, stack: ExitStack) -> None:
        self._bench.tell("clusters are started")
        self._daemons = self._bench.cluster(stack)
        self._callers = at_daemons(stack, self._daemons, "bench")
        ports = free_ports(3)
        self._embedded = stack.enter_context(
            Callers((embedded, self._bench.transport, n, ports, "bench/embedded") for n in range(3))
        )
        for peer in present_peers(self._bench.options.peers, PEERS):
            self._bench.tell(f"{peer} is started")
            server = stack.enter_context(Server(peer))
            self._peers[peer] = {count: stack.enter_context(of_peer(server, count)) for count in (1, MANY)}

    def rows(self) -> Iterator[Row]:
        """Yield the rows. Private names come first, as they are made shared for the others."""
        wants = self._bench.options.wants
        if wants("lock-private"):
            yield from self._pairs("lock-private", ("handle", "with", "awaited", "conversion"), [REDIS])
        if wants("lock-cached"):
            yield from self._pairs("lock-cached", ("cached", "cached with", "default with"), [REDIS])
        if wants("lock-shared", "lock-multi"):
            share(self._stack, self._daemons, "bench")
            self._embedded.do("keep", 1)
        if wants("lock-shared"):
            yield from self._pairs("lock-shared", ("handle", "awaited", "conversion"), list(PEERS))
        if wants("lock-multi"):
            for via in ("vsyncd", "embedded"):
                multi, one = (by_time(self._ours(via, way, 1)) for way in ("multi", "handle"))
                yield from self._contest("lock-multi", 1, {(via, "multi"): multi}, {ONE: one}, "us")

    def _pairs(self, what: str, ways: Sequence[str], peers: Sequence[str]) -> Iterator[Row]:
        for count in (1, MANY):
            vias = ("vsyncd", "embedded") if count == 1 else ("vsyncd",)
            own = {(via, way): self._ours(via, way, count) for via in vias for way in ways}
            there = [peer for peer in peers if peer in self._peers]
            others = {peer: partial(self._peers[peer][count].measure, "", PAIRS_S) for peer in there}
            yield from self._contest(what, count, own, others)

    def _ours(self, via: str, way: str, count: int) -> Measure:
        if via == "embedded":
            return partial(self._embedded.measure, way, PAIRS_S, [0])
        return partial(self._callers[count].measure, way, PAIRS_S, None, self._daemons)

    def _contest(
        self,
        what: str,
        callers: int,
        own: Mapping[tuple[str, str], Measure],
        others: Mapping[str, Measure],
        unit: str = "1/s",
    ) -> Iterator[Row]:
        entrants = {", ".join(way): measure for way, measure in own.items()} | dict(others)
        found = self._bench.contest(callers_text(what, callers), entrants)
        for via, way in own:
            case, peers = f"{MULTI} names" if way == "multi" else way, {peer: found[peer] for peer in others}
            yield from self._bench.rows(
                what, case, found[f"{via}, {way}"], peers, unit=unit, via=via, callers=callers
            )
