"""``vsync report``: one archive for a bug report."""

from __future__ import annotations

import gc
import io
import os
from contextlib import redirect_stderr, redirect_stdout
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import click

from vsync.errors import VsyncError
from vsync.helpers.text_table import say


@click.command()
@click.option(
    "-o", "--output", metavar="FILE", help="Where to write the archive. Default: vsync-report-HOST-TIME.tar.gz."
)
@click.option(
    "-c",
    "--config",
    metavar="FILE",
    help="The daemon's configuration file. Default: $VSYNC_CONFIG if set, otherwise /etc/vsync/vsyncd.toml.",
)
@click.option("-n", "--node", metavar="NAME", help="The name of this node, if vsyncd is started with --node.")
@click.option(
    "-u",
    "--url",
    metavar="URL",
    help="The daemon to connect to. Default: $VSYNC_URL if set, otherwise the setting [daemon] socket.",
)
@click.option("--state-dir", metavar="DIR", help="The state directory, if vsyncd is started with --state-dir.")
@click.option(
    "--log",
    metavar="FILE",
    help="The daemon's log file, if the log is in neither the journal nor [daemon] log_file.",
)
def report(
    output: str | None,
    config: str | None,
    node: str | None,
    url: str | None,
    state_dir: str | None,
    log: str | None,
) -> int:
    """Collect diagnostics for a bug report in an archive, without secrets.

    Run this command as root on each host, even if the daemon is not running. The archive contains versions,
    configuration, status, locks, the log, and the protocol events from flight recordings, all as text.

    It contains no cluster keys, fence agent options, value blocks or messages. It does contain addresses, and the
    names of hosts, users, programs, groups and locks.
    """
    if gc.isenabled():
        gc.disable()  # it would look at all records again and again
        click.get_current_context().call_on_close(gc.enable)
    from vsync.cli.check import check
    from vsync.cli.status import status
    from vsync.config.file import DEFAULT_CONFIG
    from vsync.monitoring.report.collect import Report, Sources

    name = f"vsync-report-{os.uname().nodename}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    path = output or f"{name}.tar.gz"
    config = config or os.environ.get("VSYNC_CONFIG") or str(DEFAULT_CONFIG)
    paths = (Path(os.path.realpath(each)) if each else None for each in (state_dir, log))
    commands = {"check": partial(_printed, check), "status": partial(_printed, status)}
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            try:
                collected = Report(Sources(config, node, url, *paths), commands)
                collected.pack(file, name)
                file.flush()
            except BaseException:
                os.unlink(path)
                raise
    except OSError as e:
        raise VsyncError(f"{path}: cannot be written: {e.strerror}; choose a different file with --output") from e
    for line in collected.missing:
        say(f"vsync: the report omits {line}", err=True)
    say(path)
    return 0


def _printed(command: click.Command, url: str) -> str:
    """Run a command in this process, as the start of another costs more than the command."""
    with redirect_stdout(io.StringIO()) as text, redirect_stderr(text):
        code = command.main([f"--url={url}"], standalone_mode=False, help_option_names=[])
    return f"{text.getvalue()}(exit code {code})\n"
