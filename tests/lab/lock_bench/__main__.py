"""``python -m tests.lab.lock_bench``: measures locks, also beside other products."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from tests.lab.ring_bench.program import run_program, tell


@click.command()
@click.option(
    "--only", multiple=True, metavar="WHAT", help="Run only this benchmark, such as lock-shared. Can be repeated."
)
@click.option(
    "-t", "--transport", "transports", multiple=True, help="Measure only this transport. Can be repeated."
)
@click.option(
    "-n",
    "--rounds",
    type=click.IntRange(1, 1000),
    default=5,
    show_default=True,
    help="How many times to repeat each measurement.",
)
@click.option(
    "--peers",
    is_flag=True,
    help="Also measure Redis, Redlock, etcd, ZooKeeper and PostgreSQL, if they are installed.",
)
@click.option(
    "--full",
    is_flag=True,
    help="Measure more sizes, and run all benchmarks unless --only is given. This takes longer.",
)
@click.option(
    "--plot",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.svg",
    help="Write a bar chart of the ratios to this file.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def bench(as_json: bool, plot: Path | None, **options: Any) -> int:
    """Benchmark locks on this machine.

    The command starts and stops its own clusters. By default it runs a selection of benchmarks as an overview. Use
    "--only all" to run all of them.

    The benchmarks "contended", "bystander", "loss" and "simulated" measure the effects of contention, failures and
    unreliable networks. "--only load" prints a different table, which shows how long heavy operations take and how
    long they delay other clients.
    """
    from tests.lab.lock_bench import command
    from tests.lab.ring_bench.report.options import Options

    return command.locking(Options(**options), plot, as_json, tell)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    return run_program(bench, "tests.lab.lock_bench", argv)


if __name__ == "__main__":
    raise SystemExit(main())
