"""``matrix``: lock and unlock, or a conversion from NL to EX and back, in clusters of one to three nodes.

Either the requester's node owns the name, or another node has a lock on it, so that each operation is an ordered
message. There is one caller, or many, or one with ten requests in flight. All use ``vsyncd`` and wait for every
reply. These are rows of ``lock-private`` and ``lock-shared``, compared with the bare hop. The table has the form
that reviewers of the kernel's lock manager requested in 2005.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial

from tests.lab.lock_bench.callers import MANY, at_daemons, callers_text, share
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring_bench.ordering.bare_hop import ONE_BY_ONE, BareHop
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row

NODES: Sequence[int] = (1, 2, 3)
PAIRS_S = 0.25
MOST_ROUNDS = 3
HOPS = 400
#: Ways (``tests.lab.lock_bench.pairs``), and with how many callers.
CELLS = (
    ("awaited", 1), ("awaited", MANY), ("pipelined", 1),
    ("conversion", 1), ("conversion", MANY), ("conversion, pipelined", 1),
)  # fmt: skip


def matrix(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    for nodes in NODES:
        yield from in_cluster(bench, nodes, CELLS)


def in_cluster(bench: Bench, nodes: int, cells: Sequence[tuple[str, int]]) -> Iterator[Row]:
    """Yield the rows of a cluster of so many nodes. Raises ``VsyncError``."""
    title = f"{nodes} node{'s' * (nodes > 1)}"
    with ExitStack() as stack:
        bench.tell(f"{title}: are started")
        daemons = bench.cluster(stack, nodes)
        callers = at_daemons(stack, daemons, "matrix")
        entrants: dict[str, Measure] = {
            callers_text(way, count): partial(callers[count].measure, way, PAIRS_S, None, daemons)
            for way, count in cells
        }
        entrants[ONE_BY_ONE] = partial(stack.enter_context(BareHop()).rate, 64, HOPS)
        for what in ("lock-private", "lock-shared") if nodes > 1 else ("lock-private",):
            if what == "lock-shared":
                share(stack, daemons, "matrix")
            found = bench.contest(title, entrants, MOST_ROUNDS)
            floor = {ONE_BY_ONE: found[ONE_BY_ONE]}
            for way, count in cells:
                yield from bench.rows(what, way, found[callers_text(way, count)], floor, nodes=nodes, callers=count)
