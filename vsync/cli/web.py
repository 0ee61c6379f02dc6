"""The live displays: ``vsync web`` and ``vsync top``."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket

import click

from vsync.cli.options import EXIT_NOT_PRIMARY, EXIT_UNREACHABLE, listen_address, url_option
from vsync.errors import VsyncError
from vsync.helpers.option_types import time_type
from vsync.helpers.text_table import say

SECRET_VARIABLE = "VSYNC_WEB_SECRET"


@click.command()
@url_option
@click.option(
    "--listen",
    default="127.0.0.1:7480",
    show_default=True,
    metavar="[HOST:]PORT",
    help="The address to listen on. Port 0 selects any free port.",
)
@click.option(
    "--public", is_flag=True, help="Require no secret, and show only lockspaces that are open to all users."
)
@click.option(
    "--allow-host",
    "hosts",
    multiple=True,
    metavar="NAME",
    help="Also accept requests for this host name, such as an alias or the name of a proxy.",
)
def web(url: str | None, listen: str, public: bool, hosts: tuple[str, ...]) -> int:
    """Serve a live, read-only web page that shows the cluster and its locks.

    The command prints the URL of the page, which ends in a secret. Anyone who knows the URL can see everything that
    you have permission to see. To use the same secret on every start, set $VSYNC_WEB_SECRET.
    """
    from vsync.monitoring.web.monitor import Monitor
    from vsync.monitoring.web.server import PageServer, SharedAnswers

    host, port = listen_address(listen)
    secret, monitor = "" if public else _secret(), Monitor(url, "vsync web", public)
    answers = SharedAnswers(monitor)
    try:
        server = PageServer((host.strip("[]"), port), answers, secret, hosts)
    except OSError as error:
        raise VsyncError(
            f"cannot listen on {listen}: {error.strerror}; choose a different address with --listen"
        ) from None
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with server, contextlib.closing(monitor), contextlib.suppress(KeyboardInterrupt):
        bound, port = server.socket.getsockname()[:2]
        host = socket.gethostname() if bound in ("0.0.0.0", "::") else f"[{bound}]" if ":" in bound else bound
        shown = f"${SECRET_VARIABLE}" if SECRET_VARIABLE in os.environ else secret  # a service prints to a log
        say(f"http://{host}:{port}/" + (f"#{shown}" if secret else ""))
        if not bound.startswith("127.") and bound != "::1":
            say("vsync: other hosts can reach the page, and it is not encrypted", err=True)
        if (state := answers.state())["gone"]:
            say(f"vsync: the page is waiting for the daemon: {state['findings'][0]['cause']}", err=True)
        server.serve_forever()
    return 0


def _secret() -> str:
    secret = os.environ.get(SECRET_VARIABLE, os.urandom(16).hex())
    if not re.fullmatch(r"[\w-]{16,200}", secret, re.ASCII):
        raise click.UsageError(f"${SECRET_VARIABLE} must be 16 to 200 letters, digits, - or _")
    return secret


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
    from vsync.monitoring.web import top as screen
    from vsync.monitoring.web.monitor import Monitor

    with contextlib.closing(Monitor(url, "vsync top")) as monitor:
        if not once and screen.is_interactive():
            screen.watch(monitor, interval)
            return 0
        state = monitor.snapshot()
    screen.print_once(state)
    return EXIT_UNREACHABLE if state["gone"] else 0 if state["cluster"]["primary"] else EXIT_NOT_PRIMARY
