"""``vsync status``."""

from __future__ import annotations

import time

import click

from vsync.cli import render
from vsync.cli.options import EXIT_NOT_PRIMARY, daemon_options, print_json, seconds
from vsync.client.probe import Probe, Trouble, probe
from vsync.client.readiness import missing_copies, why_not_live, why_not_ready
from vsync.errors import NotConnected
from vsync.helpers.text_table import say
from vsync.helpers.url import parse
from vsync.ipc.socket_channel import url_of

BUSY_S = 10  #: for a daemon that runs, and in which nothing wrong is found
LAST_S = 2  #: the same at the end of --wait
AGAIN_S = 0.1


@click.command()
@daemon_options
@click.option(
    "--wait",
    type=seconds,
    help="Wait up to this long, such as 5s, until the daemon has quorum and its copy of the stored data.",
)
@click.option("--ready", is_flag=True, help="Succeed only if the node is ready, as /readyz does.")
@click.option("--live", is_flag=True, help="Fail only if the local daemon has exited or hangs, as /livez does.")
@click.option("-v", "--verbose", is_flag=True, help="Also show addresses, links, all past views and raw counters.")
def status(url: str | None, as_json: bool, wait: float | None, ready: bool, live: bool, verbose: bool) -> int:
    """Show the status of the cluster.

    The output shows the current view, the nodes, which nodes can reach each other, and which are absent and why.
    """
    if live and (ready or wait is not None or parse(url_of(url)).hosts):
        raise click.UsageError("--live requires a local daemon, and cannot be combined with --ready or --wait")
    if wait is None:
        found = probe(url, brief=not as_json, patience=BUSY_S, on_busy=_say_busy)
    else:
        found = _wait(url, not as_json, time.monotonic() + wait, ready)
    if found.status is None:
        if live and why_not_live(found) is None:
            say(f"vsync: {found.trouble}", err=True)
            return 0
        raise NotConnected(str(found.trouble))
    if as_json:
        print_json(found.status)
    else:
        render.status(found.status, verbose)
    if ready and (why := why_not_ready(found)):
        say(f"vsync: the node is not ready: {why}", err=True)
    has_waited = ready or wait is not None
    return 0 if live or (_succeeds(found, ready) if has_waited else _is_primary(found)) else EXIT_NOT_PRIMARY


def _wait(url: str | None, brief: bool, deadline: float, ready: bool) -> Probe:
    while True:
        found = probe(url, brief=brief, patience=max(deadline - time.monotonic(), 0) + LAST_S)
        if _succeeds(found, ready) or time.monotonic() >= deadline:
            return found
        time.sleep(AGAIN_S)


def _say_busy(trouble: Trouble) -> None:
    say(f"vsync: {trouble}", err=True)
    say(f"vsync: waiting up to {BUSY_S} s for it", err=True)


def _succeeds(found: Probe, ready: bool) -> bool:
    if ready:
        return why_not_ready(found) is None
    return _is_primary(found) and not missing_copies(found.status or {})


def _is_primary(found: Probe) -> bool:
    return bool(found.status and found.status["view"] and found.status["view"]["primary"])
