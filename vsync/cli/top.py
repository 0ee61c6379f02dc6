"""``vsync top``."""

from __future__ import annotations

import contextlib

import click

from vsync.cli.options import EXIT_NOT_PRIMARY, EXIT_UNREACHABLE, url_option
from vsync.helpers.option_types import time_type


@click.command()
@url_option
@click.option(
    "--once", is_flag=True, help="Print the display once and exit. This is the default if the output is a pipe."
)
@click.option(
    "-d",
    "--interval",
    type=time_type(0.1, 3600),
    default="1s",
    show_default=True,
    help="The time between updates.",
)
def top(url: str | None, once: bool, interval: float) -> int:
    """Show a live display of health findings, waiting requests, nodes and views.

    Press f, w, n or v to show only one of these sections, a to show all of them, and q to quit. Scroll with the
    arrow keys, j, k, PgUp, PgDn, Home and End.
    """
    from vsync.web import screen
    from vsync.web.monitor import Monitor

    with contextlib.closing(Monitor(url, "vsync top")) as monitor:
        if not once and screen.is_interactive():
            screen.watch(monitor, interval)
            return 0
        state = monitor.snapshot()
    screen.print_once(state)
    return EXIT_UNREACHABLE if state["gone"] else 0 if state["cluster"]["primary"] else EXIT_NOT_PRIMARY
