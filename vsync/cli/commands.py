"""The commands. Each returns its exit code; ``vsync.cli.run`` turns errors into the others."""

from __future__ import annotations

import shutil
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

import vsync
from vsync.cli import render
from vsync.cli.check import check
from vsync.cli.clients import clients
from vsync.cli.config import config
from vsync.cli.drain import drain
from vsync.cli.host.backup import backup, restore
from vsync.cli.host.move import move
from vsync.cli.host.service import leave, start, stop
from vsync.cli.host.setup import adopt, init, join
from vsync.cli.install import install
from vsync.cli.invite import invite
from vsync.cli.keys import keys
from vsync.cli.metrics import metrics
from vsync.cli.nodes import nodes
from vsync.cli.options import EXIT_NOT_PRIMARY, daemon_options, print_json
from vsync.cli.report import report
from vsync.cli.status import status
from vsync.cli.top import top
from vsync.cli.view import view as view_command
from vsync.cli.web import web
from vsync.client.client import connect
from vsync.errors import VsyncError
from vsync.helpers.json_output import json_text
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text_table import say
from vsync.replication.driver.report import survey

__all__ = ["cli"]


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(vsync.__version__, message="vsync %(version)s")
def cli() -> None:
    """Make, change and look at a vsync cluster from one of its hosts.

    Exit codes: 0 fine, 1 error, 2 usage, 3 reachable but not primary, 4 daemon unreachable.
    """


cli.add_command(init)
cli.add_command(join)
cli.add_command(start)
cli.add_command(stop)
cli.add_command(leave)
cli.add_command(move)
cli.add_command(invite)
cli.add_command(adopt)
cli.add_command(backup)
cli.add_command(restore)
cli.add_command(status)
cli.add_command(top)
cli.add_command(web)


@cli.command()
@daemon_options
def members(url: str | None, as_json: bool) -> int:
    """List the configured nodes and which of them are members."""
    with connect(url, "vsync") as client:
        answer = client.status(brief=True)
    if as_json:
        view = answer["view"]
        head = {"cluster": answer["cluster"], "ring": view and view["id"], "primary": _primary(answer)}
        print_json({**head, "members": answer["nodes"]})
    else:
        render.members(answer["nodes"])
    return _verdict(answer)


@cli.command()
@daemon_options
def groups(url: str | None, as_json: bool) -> int:
    """List the named groups and their processes, and which replicas have the state or lag."""
    with connect(url, "vsync") as client:
        answer, cluster = client.groups(), client.cluster
        names = {row["id"]: row["name"] for row in client.members()}
        replicas = survey(client.channel, timeout=10)
    if as_json:
        print_json({"cluster": cluster, "groups": answer, "replicas": replicas})
    else:
        render.groups(answer, names)
        if answer:
            render.replicas(replicas, names)
    return 0


@cli.command()
@daemon_options
@click.option("-n", "--count", type=click.IntRange(1, MAX_COUNT), help="Stop after so many views.")
def watch(url: str | None, as_json: bool, count: int | None) -> int:
    """Print the present view and then every change, until interrupted. With --json: one object a line."""
    with connect(url, "vsync") as client:
        for number, view in enumerate(client.views(), 1):
            now = datetime.now(UTC).isoformat(timespec="milliseconds")
            if as_json:
                click.echo(json_text({"time": now, **asdict(view)}))
            else:
                say(f"{now}  {render.view_line(view)}")
            if number == count:
                break
    return 0


@cli.command()
@daemon_options
@click.option("--override", is_flag=True, help="Primary whatever the votes. All absent nodes must be off.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def bootstrap(url: str | None, as_json: bool, override: bool, yes: bool) -> int:
    """Let a new cluster begin before all of its nodes are there.

    A node that was never in a primary view has no vote, as it may have lost one with its disk; so a new cluster
    begins when all configured nodes are there. With this, a majority of them may begin without the others. It
    goes to the log of all nodes.
    """
    if override and not yes:
        click.confirm("Is every node outside this view off? If not, data will be lost", abort=True, err=True)
    with connect(url, "vsync") as client:
        needed = client.bootstrap(override)
    if as_json:
        print_json({"needed": needed})
    else:
        click.echo("The next view may be primary" if needed else "Nothing to do: the view is primary")
    return 0


cli.add_command(check)
cli.add_command(install)
cli.add_command(report)
cli.add_command(nodes)
cli.add_command(view_command)
cli.add_command(metrics)
cli.add_command(config)
cli.add_command(keys)
cli.add_command(clients)
cli.add_command(drain)


@cli.group(invoke_without_command=True)
@click.option("--only", multiple=True, metavar="WHAT", help="Only this row; may be repeated.")
@click.option("-t", "--transport", "transports", multiple=True, help="Only this transport; may be repeated.")
@click.option("-N", "--nodes", type=click.IntRange(1, 16), default=3, show_default=True, help="Of a ring.")
@click.option("-n", "--rounds", type=click.IntRange(1, 1000), default=5, show_default=True, help="How often each.")
@click.option("--size", type=click.IntRange(64, 64_000), metavar="BYTES", help="Only messages of this size.")
@click.option("--peers", is_flag=True, help="Beside corosync, in the same run; needs root and a C compiler.")
@click.option("--full", is_flag=True, help="More rows: takes longer.")
@click.option("--plot", type=click.Path(dir_okay=False, path_type=Path), metavar="FILE.svg", help="Ratios as bars.")
@click.option("--json", "as_json", is_flag=True, help="JSON instead of a table.")
@click.pass_context
def bench(ctx: click.Context, /, as_json: bool, plot: Path | None, **options: Any) -> int | None:
    """Measure on this machine, with clusters of their own: what ordering costs, and how fast failures are seen."""
    if ctx.invoked_subcommand is not None:
        return None
    from vsync.bench import command
    from vsync.bench.ordering.ordering import WHATS, OrderingOptions, run

    return command.report("ordering", WHATS, OrderingOptions(**options), run, plot, as_json, _tell)


@bench.command("view-change")
@click.option("-n", "--rounds", type=click.IntRange(1, 1000), default=5, show_default=True, help="How often each.")
@click.option("-t", "--transport", "transports", multiple=True, help="Only this transport; may be repeated.")
@click.option("--no-peers", is_flag=True, help="Do not measure corosync, even if it is installed.")
@click.option("--json", "as_json", is_flag=True, help="JSON instead of a table.")
def view_change(rounds: int, transports: tuple[str, ...], no_peers: bool, as_json: bool) -> int:
    """How long failures take to become views, and what messages notice of a cut link; beside corosync."""
    from vsync.bench import command

    return command.view_change(rounds, transports, not no_peers, as_json, _tell)


@bench.command("replication")
@click.option("--only", multiple=True, metavar="WHAT", help="Only this row; may be repeated.")
@click.option("-t", "--transport", "transports", multiple=True, help="Only this transport; may be repeated.")
@click.option("-n", "--rounds", type=click.IntRange(1, 1000), default=3, show_default=True, help="How often each.")
@click.option("--peers", is_flag=True, help="Beside PySyncObj, in the same run.")
@click.option("--json", "as_json", is_flag=True, help="JSON instead of a table.")
def replication(as_json: bool, **options: Any) -> int:
    """Confirmed writes of a replicated dictionary, and how a large one reaches a member that joins."""
    from vsync.bench import command
    from vsync.bench.replication.rows import WHATS, run
    from vsync.bench.report.options import Options

    return command.report("replication", WHATS, Options(**options), run, None, as_json, _tell)


@cli.group()
def record() -> None:
    """The flight recorder: what the node's engine was given of late."""


@record.command()
@daemon_options
@click.argument("file", required=False, type=click.Path(dir_okay=False, path_type=Path))
def dump(url: str | None, as_json: bool, file: Path | None) -> int:
    """Have the daemon write its recording into its state directory; copy it to FILE, if given.

    Run it again with: python -m vsync.testing --replay FILE. It holds the cluster's messages in the clear.
    """
    with connect(url, "vsync") as client:
        written = client.record()
    if file is not None:
        try:
            shutil.copyfile(written["path"], file)
        except OSError as e:
            raise VsyncError(f"the recording is in {written['path']}, but was not copied: {e}") from e
        written["path"] = str(file)
    if as_json:
        print_json(written)
    else:
        say(f"{written['path']}  {written['bytes']} bytes")
    return 0


@cli.command()
@click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")
def version(as_json: bool) -> int:
    """Show the version of this program."""
    if as_json:
        print_json({"version": vsync.__version__})
    else:
        click.echo(f"vsync {vsync.__version__}")
    return 0


@cli.command()
@click.option("-o", "--output", default="vsync.key", show_default=True, metavar="FILE", help="Where to write it.")
@click.option("--show", metavar="FILE", help="Make nothing; show the fingerprint of that key.")
@click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")
def keygen(output: str, show: str | None, as_json: bool) -> int:
    """Make the cluster's key.

    Copy the file to every node, and set [cluster] key. On an installed node it is /etc/vsync/cluster.key, owned by
    root:vsync, with permissions 0640.
    """
    from vsync.transport.cluster_key import create_key_file, load_key

    key = load_key(show, any_owner=True) if show else create_key_file(output)
    if as_json:
        print_json({"file": show or output, "fingerprint": key.fingerprint})
    elif show:
        click.echo(key.fingerprint)
    else:
        say(f"{output}: key {key.fingerprint}")
    return 0


@cli.command(
    context_settings={"ignore_unknown_options": True, "help_option_names": []},
    add_help_option=False,
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def demo(arguments: tuple[str, ...]) -> int:
    """Run a three-node cluster on this machine and kill a node of it."""
    from vsync.demo import main

    return main(list(arguments))


def _tell(text: str) -> None:
    click.echo(text, err=True)


def _primary(answer: dict[str, Any]) -> bool:
    return bool(answer["view"] and answer["view"]["primary"])


def _verdict(answer: dict[str, Any]) -> int:
    return 0 if _primary(answer) else EXIT_NOT_PRIMARY
