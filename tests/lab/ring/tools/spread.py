"""Run a range of seeds in several processes."""

from __future__ import annotations

import argparse
import multiprocessing
from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from vsync.helpers.option_types import SEED, whole

R = TypeVar("R")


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
        yield from pool.imap(work, seeds, chunksize=4)


def _seeds(text: str) -> range:
    first, dots, last = text.partition("..")
    if not dots or not (found := range(SEED(first), SEED(last) + 1)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a range such as 1..200")
    return found
