"""``python -m tests.lab.ring_bench``: measures the ring, also beside other products."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from tests.lab.ring_bench.program import run_program, tell


@click.group(invoke_without_command=True)
@click.option("--only", multiple=True, metavar="WHAT", help="Run only this benchmark. Can be repeated.")
@click.option(
    "-t", "--transport", "transports", multiple=True, help="Measure only this transport. Can be repeated."
)
@click.option(
    "-N",
    "--nodes",
    type=click.IntRange(1, 16),
    default=3,
    show_default=True,
    help="The number of nodes in the ring.",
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
    "--size", type=click.IntRange(64, 64_000), metavar="BYTES", help="Measure only messages of this size."
)
@click.option(
    "--peers", is_flag=True, help="Also measure corosync in the same run. Requires root and a C compiler."
)
@click.option("--full", is_flag=True, help="Run more benchmarks. This takes longer.")
@click.option(
    "--plot",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.svg",
    help="Write a bar chart of the ratios to this file.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.pass_context
def bench(ctx: click.Context, /, as_json: bool, plot: Path | None, **options: Any) -> int | None:
    """Benchmark message ordering and failure detection on this machine.

    The benchmarks start their own clusters.
    """
    if ctx.invoked_subcommand is not None:
        return None
    from tests.lab.ring_bench import command
    from tests.lab.ring_bench.ordering.ordering import WHATS, OrderingOptions, run

    return command.report("ordering", WHATS, OrderingOptions(**options), run, plot, as_json, tell)


@bench.command("view-change")
@click.option(
    "-n",
    "--rounds",
    type=click.IntRange(1, 1000),
    default=5,
    show_default=True,
    help="How many times to repeat each measurement.",
)
@click.option(
    "-t", "--transport", "transports", multiple=True, help="Measure only this transport. Can be repeated."
)
@click.option("--no-peers", is_flag=True, help="Do not measure corosync, even if it is installed.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def view_change(rounds: int, transports: tuple[str, ...], no_peers: bool, as_json: bool) -> int:
    """Measure the time from a failure to the new view.

    The benchmark also measures how a failed link affects messages, and compares the results with corosync.
    """
    from tests.lab.ring_bench import command

    return command.view_change(rounds, transports, not no_peers, as_json, tell)


@bench.command("replication")
@click.option("--only", multiple=True, metavar="WHAT", help="Run only this benchmark. Can be repeated.")
@click.option(
    "-t", "--transport", "transports", multiple=True, help="Measure only this transport. Can be repeated."
)
@click.option(
    "-n",
    "--rounds",
    type=click.IntRange(1, 1000),
    default=3,
    show_default=True,
    help="How many times to repeat each measurement.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def replication(as_json: bool, **options: Any) -> int:
    """Benchmark a replicated dictionary.

    The benchmark measures many writes in flight, and how a new member and a returning node get a large dictionary.
    With --only backup, it measures a backup and a recovery of 1 GB instead.
    """
    from tests.lab.ring_bench import command
    from tests.lab.ring_bench.replication.rows import WHATS, run
    from tests.lab.ring_bench.report.options import Options

    return command.report("replication", WHATS, Options(**options), run, None, as_json, tell)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    return run_program(bench, "tests.lab.ring_bench", argv)


if __name__ == "__main__":
    raise SystemExit(main())
