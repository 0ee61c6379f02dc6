"""``python -m tests.lab.feature_bench``: measures every feature beside the faster of etcd and ZooKeeper."""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from fnmatch import filter as matching
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import click

from tests.lab.feature_bench.deploys import DEPLOYS, deploys
from tests.lab.feature_bench.loads import EXTRA_LOADS, USUAL_LOADS
from tests.lab.feature_bench.operations import COMMANDS, LARGE, operations
from tests.lab.feature_bench.rates import rates
from tests.lab.feature_bench.results import BASE, INTERFACES, PEERS, Line, Options
from tests.lab.lock_bench.compare.checkout import PACKAGES
from tests.lab.lock_bench.peers.services import missing
from tests.lab.ring_bench.program import run_program, tell
from vsync.errors import VsyncError
from vsync.helpers.text_table import show_all

COLUMNS = (
    "ROW", "SYSTEM", "VALUE", "UNIT", "CPU/OP", "MSG/OP", "FRAMES/OP", "PEER", "RATIO", "LOWEST", "HIGHEST",
    "VS MEMORY", "VS BASE",
)  # fmt: skip
USUAL, EXTRA = [*USUAL_LOADS, *COMMANDS], [*EXTRA_LOADS, *DEPLOYS, *LARGE]
EPILOG = f"Rows: {', '.join(USUAL)}\n\nOnly with --only: {', '.join(EXTRA)}"
DIRECTORY = click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path)


@click.command(epilog=EPILOG, context_settings={"show_default": True})
@click.option("--only", multiple=True, metavar="PATTERN", help="Measure only these rows. Can be repeated.")
@click.option(
    "-s",
    "--system",
    "systems",
    multiple=True,
    type=click.Choice([*INTERFACES, BASE, *PEERS]),
    default=[*INTERFACES, *PEERS],
    help="Measure only this interface or peer. Can be repeated.",
)
@click.option("--base", type=DIRECTORY, help="Another checkout, for the commands, the large table and -s base.")
@click.option("-n", "--rounds", type=click.IntRange(1, 1000), default=3, help="Turns of each system in a row.")
@click.option("--turn", "turn_s", type=click.FloatRange(0.01, 30), default=0.3, help="Seconds of a usual turn.")
@click.option("--names", type=click.IntRange(1000), default=100_000, help="Locks in the large table.")
@click.option("--nodes", type=click.IntRange(3, 9), default=3, help="Servers of each system.")
@click.option("--disk", type=DIRECTORY, default="/var/tmp", help="Where servers keep their data.")
@click.option("--memory", type=DIRECTORY, default="/dev/shm", help="The same for the peers named *-memory.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def bench(as_json: bool, **chosen: Any) -> None:
    """Benchmark every feature on this machine. A ratio above 1 means that vsync or dlm is faster."""
    options = Options(**chosen)
    _validate(options)
    found: list[Line] = []
    try:
        with _bytecode_cache():
            for line in itertools.chain(rates(options), deploys(options), operations(options)):
                found.append(line)
                tell(" ".join(_cells(line)[:4]))
    finally:  # a run takes minutes, so an error does not discard the finished rows
        if as_json:
            print(json.dumps([line._asdict() for line in found]))
        elif found:
            show_all(COLUMNS, [_cells(line) for line in found])


@contextmanager
def _bytecode_cache() -> Iterator[None]:
    """Let new processes reuse compiled modules as in an installation, even if their tree is read-only."""
    with (
        TemporaryDirectory() as cache,
        patch.dict(os.environ, PYTHONPYCACHEPREFIX=cache, PYTHONDONTWRITEBYTECODE=""),
    ):
        yield


def _validate(options: Options) -> None:
    for pattern in options.only:
        if not matching([*USUAL, *EXTRA], pattern):
            raise click.UsageError(f"no row matches {pattern}")
    if BASE in options.systems and options.base is None:
        raise click.UsageError("-s base needs --base")
    if options.base and not all((options.base / package).is_dir() for package in PACKAGES):
        raise click.UsageError(f"{options.base} is not the top directory of a checkout")
    for peer in PEERS.keys() & options.systems:
        if why := missing(PEERS[peer].service):
            raise VsyncError(f"{why}; install it, or select other systems with -s")


def _cells(line: Line) -> list[str]:
    return [_number(cell) if isinstance(cell, float) else str(cell or "-") for cell in line]


def _number(value: float) -> str:
    return f"{value:.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    return run_program(bench, "tests.lab.feature_bench", argv)


if __name__ == "__main__":
    raise SystemExit(main())
