"""``vsync metrics``."""

from __future__ import annotations

import os
import signal
import sys
from importlib.util import find_spec

import click

from vsync.cli.options import listen_address
from vsync.errors import VsyncError
from vsync.helpers.text_table import say
from vsync.helpers.url import parse
from vsync.ipc.socket_channel import url_of
from vsync.monitoring.extension import load_extension


@click.command()
@click.option(
    "-u",
    "--url",
    metavar="URL",
    help="The daemon's socket. Default: $VSYNC_URL if set, otherwise unix:///run/vsync/vsyncd.sock.",
)
@click.option(
    "--listen",
    metavar="[HOST:]PORT",
    default="127.0.0.1:9405",
    show_default=True,
    help="The address to listen on. Anyone who can reach it can read the metrics.",
)
@click.option(
    "--job",
    "jobs",
    metavar="NAME",
    multiple=True,
    help="Also export when this periodic job last succeeded. Repeat the option for each job.",
)
@click.option("--space", metavar="SPACE", default="default", show_default=True, help="The lockspace of the jobs.")
def metrics(url: str | None, listen: str, jobs: tuple[str, ...], space: str) -> int:
    """Serve Prometheus metrics at /metrics, and health probes at /livez and /readyz.

    The exporter runs alongside the daemon until it is interrupted. /livez fails if the daemon has exited or hangs.
    /readyz also fails if the node is not granting locks, for example without quorum or after "vsync drain".
    """
    most = load_extension().MAX_NAME
    for job in jobs:  # the node would refuse it in each scrape, which would hide the other jobs too
        if not 0 < len(job.encode(errors="ignore")) == len(os.fsencode(job)) <= most:
            raise click.BadParameter(f"the name of a job is 1..{most} bytes of UTF-8", param_hint="--job")
    host, port = listen_address(listen)
    path = parse(url_of(url)).path or url_of(url)
    if find_spec("prometheus_client") is None:
        raise VsyncError("metrics need the package prometheus_client: install it in this Python environment")
    from vsync.monitoring.metrics.exporter import Exporter

    try:
        server = Exporter(host.strip("[]"), port, url, space, jobs)
    except OSError as e:
        raise VsyncError(
            f"cannot listen on {host}:{port}: {e.strerror}; choose a different address with --listen"
        ) from None
    with server:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        say(f"Metrics of {path} are at http://{host}:{server.server_address[1]}/metrics", err=True)
        if trouble := server.reader.read().trouble:
            say(f"vsync_up is 0 for now: {trouble.text}", err=True)
        server.serve_forever()
    return 0
