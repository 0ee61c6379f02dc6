"""``dlm bench``: measures locks, also beside other products."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

import dlm
from vsync.errors import VsyncError

__all__ = ["bench"]


@click.command()
@click.option("--only", multiple=True, metavar="WHAT", help="Only this row (lock-shared, ...); repeatable.")
@click.option("-t", "--transport", "transports", multiple=True, help="Only this transport; repeatable.")
@click.option("-n", "--rounds", type=click.IntRange(1, 1000), default=5, show_default=True, help="Rounds.")
@click.option("--peers", is_flag=True, help="Also Redis, Redlock, etcd, ZooKeeper and PostgreSQL, if installed.")
@click.option("--full", is_flag=True, help="All rows, with more sizes; takes longer.")
@click.option("--plot", type=click.Path(dir_okay=False, path_type=Path), metavar="FILE.svg", help="Ratios as bars.")
@click.option("--json", "as_json", is_flag=True, help="JSON instead of a table.")
def bench(as_json: bool, plot: Path | None, **options: Any) -> int:
    """Measure locks on this machine.

    The clusters for it are started and stopped. The default is an overview; "--only all" measures all rows.
    "--only contended", "bystander", "loss" and "simulated" measure waiters, failures and bad networks.
    "--only load" prints another table: how long heavy work takes, and how long it keeps other clients waiting.
    """
    from dlm.bench import command
    from vsync.bench.report.options import Options

    def tell(text: str) -> None:
        click.echo(text, err=True)

    try:
        return command.locking(Options(**options), plot, as_json, tell)
    except VsyncError as error:
        raise dlm.DLMError(str(error)) from error
