"""``growth``: the time of a lock and unlock in clusters with more names, and with more nodes.

- *other names*: private and shared names, in a cluster whose table has so many other names, half of them private,
  compared with a cluster that has none. Rows of ``lock-private`` and ``lock-shared``.
- *nodes*: a shared name in clusters of 2 to 16 nodes, compared with the bare hop of the same run (``full``). A turn
  of the token has as many hops as there are nodes.

The value is the median time of a pair.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial

from tests.lab.lock_bench.callers import Callers, by_time
from tests.lab.lock_bench.lockers import Holder
from tests.lab.lock_bench.measuring import Bench, Daemons
from tests.lab.lock_bench.pairs import at_daemon, keep
from tests.lab.ring_bench.ordering.bare_hop import BareHop
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row

OTHERS: Sequence[int] = (100_000,)
ALL_OTHERS: Sequence[int] = (1_000, 100_000, 1_000_000)
NODES: Sequence[int] = (2, 4, 8, 16)
PAIRS_S = 0.4
HOPS = 400
EMPTY, HOP = "empty table", "bare hop"
WHATS = {"private": "lock-private", "shared": "lock-shared"}


def growth(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    for count in ALL_OTHERS if bench.options.full else OTHERS:
        yield from _with_others(bench, count)
    for nodes in NODES if bench.options.full else ():
        yield from _with_nodes(bench, nodes)


def _with_others(bench: Bench, count: int) -> Iterator[Row]:
    with ExitStack() as stack:
        full, empty = bench.cluster(stack), bench.cluster(stack)
        bench.tell(f"growth: {count} names are locked")
        holder, _ = (stack.enter_context(Holder(node.url)) for node in full.nodes[:2])
        holder.fill("", count)
        entrants = {
            f"{kind}, {name}": measure
            for name, daemons in (("full", full), (EMPTY, empty))
            for kind, measure in _pairs(stack, daemons).items()
        }
        found = bench.contest(f"growth: {count} names", entrants)
        for kind, what in WHATS.items():
            floor = {EMPTY: found[f"{kind}, {EMPTY}"]}
            yield from bench.rows(what, f"{count} other names", found[f"{kind}, full"], floor, unit="us", callers=1)


def _with_nodes(bench: Bench, nodes: int) -> Iterator[Row]:
    title = f"{nodes} nodes"
    bench.tell(f"growth: {title} are started")
    with ExitStack() as stack:
        entrants = {"shared": _pairs(stack, bench.cluster(stack, nodes))["shared"]}
        entrants[HOP] = partial(stack.enter_context(BareHop()).latency, 64, HOPS)
        found = bench.contest(f"growth: {title}", entrants)
        floor = {HOP: found[HOP]}
        yield from bench.rows("lock-shared", title, found["shared"], floor, unit="us", nodes=nodes, callers=1)


def _pairs(stack: ExitStack, daemons: Daemons) -> dict[str, Measure]:
    """Measure awaited pairs of a client of the first node, on a private and on a shared name."""
    url = daemons.nodes[0].url
    callers = stack.enter_context(Callers((at_daemon, url, f"bench/{kind}") for kind in WHATS))
    for held in keep(daemons.clients[1], "bench/shared"):
        stack.enter_context(held)
    return {
        kind: by_time(partial(callers.measure, "awaited", PAIRS_S, [index], daemons))
        for index, kind in enumerate(WHATS)
    }
