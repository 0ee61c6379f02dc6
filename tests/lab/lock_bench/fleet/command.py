"""The command line, the rounds, and the table."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import dlm
from tests.lab.lock_bench.compare.checkout import OWN_TREE, source_tree
from tests.lab.lock_bench.fleet.scenarios import SCENARIOS, Result
from vsync.errors import VsyncError
from vsync.helpers.option_types import whole
from vsync.helpers.text_table import show_all

COLUMNS = ("SCENARIO", "SYSTEM", "SIZE", "LOST", "INTERRUPTED", "COST", "UNIT", "RATIO", "WAKES/S")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    args = _parser().parse_args(argv)
    trees = args.trees or [OWN_TREE]
    try:
        for name in args.only or SCENARIOS:
            scenario = SCENARIOS[name]
            size = args.size or scenario.size
            rounds = [[scenario.run(tree, size) for tree in trees] for _ in range(args.rounds)]
            base, *_ = by_tree = list(zip(*rounds, strict=True))
            show_all(
                COLUMNS, [_row(name, tree, size, runs, base) for tree, runs in zip(trees, by_tree, strict=True)]
            )
            print(flush=True)
    except (VsyncError, dlm.DLMError, TimeoutError) as error:
        print(f"fleet: {error}", file=sys.stderr)
        return 1
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.fleet",
        description="Measure what many programs cost a cluster, and which locks they lose in a stall or a stop.",
    )
    add = parser.add_argument
    add(
        "trees",
        nargs="*",
        type=source_tree,
        metavar="DIRECTORY",
        help="checkouts; the first is the base (this one)",
    )
    add("--only", action="append", choices=SCENARIOS, metavar="SCENARIO", help=f"{', '.join(SCENARIOS)} (all)")
    add("-n", "--rounds", type=whole(1, 1000), default=5, help="runs of each checkout (5)")
    add("--size", type=whole(1, 200_000), help="the number of locks (each scenario has its own default)")
    return parser


def _row(name: str, tree: Path, size: int, runs: Sequence[Result], base: Sequence[Result]) -> list[object]:
    """Losses are shown for each run, and the rest as medians. A ratio compares two runs of the same round."""
    lost = ",".join(str(run.lost) for run in runs if run.lost is not None)
    interrupted = ",".join(str(run.interrupted) for run in runs if run.interrupted is not None)
    ratios = [run.cost / other.cost for run, other in zip(runs, base, strict=True) if run.cost and other.cost]
    cost, wakeups = _middle([run.cost for run in runs]), _middle([run.wakeups for run in runs])
    unit = SCENARIOS[name].unit or "-"
    return [name, str(tree), size, lost or "-", interrupted or "-", cost, unit, _middle(ratios), wakeups]


def _middle(values: Sequence[float | None]) -> str:
    known = [value for value in values if value is not None]
    return f"{median(known):.2f}" if known else "-"
