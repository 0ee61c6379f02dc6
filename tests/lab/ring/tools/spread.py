"""Run a range of seeds in several processes, and print their outcomes."""

from __future__ import annotations

import argparse
import multiprocessing
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, TypeVar

from vsync.helpers.option_types import SEED, whole

R = TypeVar("R")


class Outcome(NamedTuple):
    """``rule`` is the broken one, or empty."""

    seed: int
    rule: str
    text: str
    met: Counter[str]
    cpu: float
    kind: str = ""  #: of the seed, if the simulator has several


def add_seed_options(parser: argparse.ArgumentParser, count: int) -> None:
    """Add ``--seeds``, by default the first ``count``, and ``--jobs``."""
    usual = f"default: 1..{count}" if count else None
    parser.add_argument("--seeds", type=_seeds, default=range(1, count + 1), metavar="FIRST..LAST", help=usual)
    parser.add_argument("--jobs", type=whole(1, 1024), default=1, metavar="N", help="processes (default 1)")


def spread(work: Callable[[int], R], seeds: Sequence[int], jobs: int) -> Iterator[R]:
    """Yield the result of each seed, in their order. Another process must be able to import ``work``."""
    if jobs == 1:
        yield from map(work, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(work, seeds, chunksize=8)


def print_outcomes(outcomes: Iterable[Outcome], command: str) -> int:
    """Print each violation and a summary. Return 0 if no seed has broken a rule."""
    failed, count, cpu, met = [], 0, 0.0, Counter[str]()
    for outcome in outcomes:
        count, cpu, met = count + 1, cpu + outcome.cpu, met + outcome.met
        if outcome.rule:
            failed.append(outcome.seed)
            kind = f" ({outcome.kind})" if outcome.kind else ""
            print(f"seed {outcome.seed}{kind}: {outcome.text}", flush=True)
    print("; ".join(f"{name}: {times}" for name, times in sorted(met.items())))
    verdict = (
        f"{len(failed)} with a violation; repeat one: {command} --seed {failed[0]}" if failed else "no violation"
    )
    print(f"{count} seeds, {cpu / count:.3f} s CPU per seed, {verdict}")
    return 1 if failed else 0


def _seeds(text: str) -> range:
    first, dots, last = text.partition("..")
    if not dots or not (found := range(SEED(first), SEED(last) + 1)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a range such as 1..200")
    return found
