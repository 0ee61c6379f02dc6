"""The command that runs seeds of the swarm."""

from __future__ import annotations

import argparse
import multiprocessing
from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from dlm.testing.swarm.plan import draw_plan
from dlm.testing.swarm.run import run_seed
from vsync.option_types import SEED, whole

__all__ = ["add_seed_options", "main", "spread"]

PROG = "python -m dlm.testing.swarm"
R = TypeVar("R")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if no seed has broken a rule."""
    parser = argparse.ArgumentParser(prog=PROG, description="Run short simulations of everything around locks.")
    add_seed_options(parser, 200)
    parser.add_argument("--seed", type=SEED, metavar="N", help="run this seed alone, and show its plan")
    args = parser.parse_args(argv)
    seeds = args.seeds if args.seed is None else [args.seed]
    if args.seed is not None:
        print("\n".join(draw_plan(args.seed).lines()))
    failed, cpu, events, granted = [], 0.0, 0, 0
    for outcome in spread(run_seed, seeds, args.jobs):
        cpu, events, granted = cpu + outcome.cpu, events + outcome.events, granted + outcome.granted
        if outcome.rule:
            failed.append(outcome.seed)
            print(f"seed {outcome.seed}: {outcome.text}", flush=True)
    verdict = f"{len(failed)} with a violation; repeat one: {PROG} --seed {failed[0]}" if failed else "no violation"
    work = f"{events} events, {granted} grants, {cpu / len(seeds):.3f} s CPU per seed"
    print(f"{len(seeds)} seeds, {work}, {verdict}")
    return 1 if failed else 0


def add_seed_options(parser: argparse.ArgumentParser, count: int) -> None:
    """Add ``--seeds``, by default the first ``count``, and ``--jobs``."""
    parser.add_argument(
        "--seeds", type=_seeds, default=range(1, count + 1), metavar="FIRST..LAST", help=f"default: 1..{count}"
    )
    parser.add_argument("--jobs", type=whole(1, 1024), default=1, metavar="N", help="processes (default 1)")


def spread(work: Callable[[int], R], seeds: Sequence[int], jobs: int) -> Iterator[R]:
    """Yield the result of each seed, in their order. Another process must be able to import ``work``."""
    if jobs == 1:
        yield from map(work, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(work, seeds, chunksize=8)


def _seeds(text: str) -> range:
    first, dots, last = text.partition("..")
    if not dots or not (found := range(SEED(first), SEED(last) + 1)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a range such as 1..200")
    return found
