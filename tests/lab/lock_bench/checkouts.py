"""``python -m tests.lab.lock_bench.checkouts OLD NEW``: compare the daemons' CPU time per lock between checkouts.

Each tree runs its own cluster, and the clusters take short turns with the load of ``entities``. The callers and the
settings come from the tree that runs this command, so only the daemons differ.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import dlm
from tests.lab.lock_bench.callers import Callers, of_daemons
from tests.lab.lock_bench.compare.checkout import CheckoutCluster, source_tree
from tests.lab.lock_bench.measuring import Daemons
from tests.lab.lock_bench.pairs import ENTITY
from tests.lab.ring_bench.report.rounds import Measure, contest
from tests.lab.ring_bench.report.rows import Sample
from vsync.errors import VsyncError
from vsync.helpers.option_types import whole
from vsync.helpers.text_table import show_all

TURN_S = 0.25


def _turn(cluster: CheckoutCluster, callers: Callers) -> Sample:
    before = cluster.cpu_us()
    locks = sum(count for count, _, _ in callers.each(ENTITY, TURN_S))
    return Sample((cluster.cpu_us() - before) / locks)


def _start(stack: ExitStack, tree: Path, caller_count: int) -> Measure:
    """Start a cluster and its callers, warm them up, and return the function that measures a turn."""
    cluster = CheckoutCluster(tree)
    stack.enter_context(cluster)
    callers = stack.enter_context(of_daemons(Daemons(cluster.nodes, ()), "bench", caller_count))
    _turn(cluster, callers)
    return partial(_turn, cluster, callers)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.checkouts",
        description="Compare the daemons' CPU time per lock in checkouts.",
    )
    parser.add_argument("trees", nargs="+", type=source_tree, metavar="DIRECTORY", help="the first is the base")
    parser.add_argument("--callers", type=whole(1, 64), default=1, help="processes that take locks (1)")
    parser.add_argument("--rounds", type=whole(1, 10_000), default=30, help="turns of each cluster (30)")
    args = parser.parse_args(argv)
    try:
        with ExitStack() as stack:
            entrants = {str(index): _start(stack, tree, args.callers) for index, tree in enumerate(args.trees)}
            costs = [median.value for median in contest(entrants, args.rounds).values()]
    except (VsyncError, dlm.DLMError, TimeoutError) as error:
        print(f"checkouts: {error}", file=sys.stderr)
        return 1
    rows = [(str(tree), f"{us:.0f}", f"{us / costs[0]:.2f}") for tree, us in zip(args.trees, costs, strict=True)]
    show_all(("CHECKOUT", "DAEMONS/OP", "RATIO"), rows)
    return 0


if __name__ == "__main__":
    sys.exit(main())
