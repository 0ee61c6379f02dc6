"""``vsync drain``. The lock service does its work."""

from __future__ import annotations

import click

from vsync.cli.options import EXIT_ERROR, daemon_options, seconds
from vsync.monitoring.extension import load_extension


@click.command()
@daemon_options
@click.option(
    "--timeout",
    type=seconds,
    default="60s",
    show_default=True,
    help="How long to wait for the locks to be released.",
)
@click.option("--undo", is_flag=True, help="Stop draining, and grant locks again.")
def drain(url: str | None, as_json: bool, timeout: float, undo: bool) -> int:
    """Stop granting locks on this node, and wait for its holders to release theirs.

    Use this command to prepare for a restart. Cached locks are returned to the node, and waiting requests are
    withdrawn. The node remains a member, and keeps draining until you restart it or pass --undo. If [timing]
    keep_ms is set, the command does not wait for locks that can be kept, because they survive the restart.

    The exit code is 0 once a restart would lose no locks, or 1 if the timeout expires first.
    """
    return 0 if load_extension().drain_node(url, as_json, timeout, undo) else EXIT_ERROR
