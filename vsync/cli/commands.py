"""The commands. Each returns its exit code; ``vsync.cli.run`` turns errors into the others."""

from __future__ import annotations

from dataclasses import asdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

import vsync
from vsync.cli import render
from vsync.cli.options import EXIT_NOT_PRIMARY, daemon_options, print_json
from vsync.helpers.habits import LateCommands
from vsync.helpers.json_output import json_text
from vsync.helpers.option_types import MAX_COUNT, time_type
from vsync.helpers.text_table import say

if TYPE_CHECKING:
    from vsync.client.client import Client

_ELSEWHERE = {
    "adopt": "vsync.cli.host.setup:adopt",
    "autopilot": "vsync.cli.host.up:autopilot",
    "backup": "vsync.cli.host.backup:backup",
    "check": "vsync.cli.check:check",
    "clients": "vsync.cli.clients:clients",
    "config": "vsync.cli.config:config",
    "dict": "vsync.cli.dictionary:dictionary",
    "drain": "vsync.cli.drain:drain",
    "init": "vsync.cli.host.setup:init",
    "install": "vsync.cli.install:install",
    "invite": "vsync.cli.invite:invite",
    "join": "vsync.cli.host.setup:join",
    "keys": "vsync.cli.keys:keys",
    "leave": "vsync.cli.host.service:leave",
    "metrics": "vsync.cli.metrics:metrics",
    "move": "vsync.cli.host.move:move",
    "nodes": "vsync.cli.nodes:nodes",
    "record": "vsync.cli.record:record",
    "recover": "vsync.cli.recover:recover",
    "report": "vsync.cli.report:report",
    "restore": "vsync.cli.host.backup:restore",
    "start": "vsync.cli.host.service:start",
    "states": "vsync.cli.states:states",
    "status": "vsync.cli.status:status",
    "stop": "vsync.cli.host.service:stop",
    "top": "vsync.cli.web:top",
    "up": "vsync.cli.host.up:up",
    "view": "vsync.cli.view:view",
    "web": "vsync.cli.web:web",
}


#: What ``vsync --help`` lists. The summaries are here because reading the docstrings would import every command.
_SECTIONS = {
    "Daily use": {
        "status": "Show the status of the cluster.",
        "check": "Check the cluster for problems, and suggest how to fix them.",
        "top": "Show a live display of findings, waiting requests and nodes.",
        "members": "List the nodes, and show which are currently members.",
        "drain": "Stop granting locks on this node, and wait for its holders.",
        "start": "Start this host's node.",
        "stop": "Stop this host's node.",
    },
    "Setting up": {
        "demo": "Run three nodes on this machine, and show a failover.",
        "install": "Install the systemd service, man pages and shell completion.",
        "up": "Start this host's node, and found or join its cluster.",
        "init": "Create a cluster on this host.",
        "invite": "Create an invitation for a new host.",
        "join": "Add this host to the cluster that issued the invitation.",
    },
    "Changing the cluster": {
        "nodes": "Manage the cluster's nodes and network links.",
        "leave": "Remove this host from its cluster.",
        "move": "Change the addresses of nodes.",
        "config": "Show and change the cluster-wide settings.",
        "autopilot": "Show or change how the cluster admits and removes nodes.",
        "clients": "Create, list and revoke keys for remote clients.",
        "keys": "Inspect and rotate the cluster key.",
    },
    "Monitoring and diagnosis": {
        "web": "Serve a live web page that shows the cluster and its locks.",
        "metrics": "Serve Prometheus metrics and health probes.",
        "watch": "Print the current view and every view change.",
        "groups": "List the process groups and their members.",
        "report": "Collect diagnostics for a bug report.",
        "record": "Access the flight recorder.",
        "bench": "Measure the latency and throughput of ordered messages.",
        "version": "Show the version of this program.",
    },
    "Data and recovery": {
        "dict": "Read, change and watch the entries of a replicated dictionary.",
        "backup": "Save all stored data, client keys and settings.",
        "recover": "End a loss of stored data, or bring data back from a backup.",
        "restore": "Recreate a cluster from a backup after all disks have been lost.",
        "states": "List, export, import and delete replicated states.",
        "bootstrap": "Let a new cluster start before all its nodes are present.",
    },
    "Static configuration": {
        "keygen": "Generate a cluster key.",
        "view": "Show the manual membership list.",
        "adopt": "Convert a static configuration into a managed cluster.",
    },
}


class _Program(click.Group):
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))  # all sections share their columns
        for title, summaries in _SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in summaries.items()])


@click.group(
    cls=_Program, commands=LateCommands(_ELSEWHERE), context_settings={"help_option_names": ["-h", "--help"]}
)
@click.version_option(vsync.__version__, message="vsync %(version)s")
def cli() -> None:
    """Create, manage and inspect a vsync cluster from one of its hosts.

    Exit codes: 0 success, 1 error, 2 usage error, 3 daemon reachable but without quorum, 4 daemon unreachable.
    """


@cli.command()
@daemon_options
def members(url: str | None, as_json: bool) -> int:
    """List the configured nodes, and show which are currently members."""
    with _connect(url) as client:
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
    """List the process groups and their members.

    For replicated state, the list also shows which replicas have the state and which are lagging.
    """
    from vsync.replicas.driver.replica_reports import survey

    with _connect(url) as client:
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
@click.option("-n", "--count", type=click.IntRange(1, MAX_COUNT), help="Exit after printing this many views.")
def watch(url: str | None, as_json: bool, count: int | None) -> int:
    """Print the current view and every view change until interrupted.

    A view is the list of members that the nodes have agreed on. With --json, each line is one JSON object.
    """
    with _connect(url) as client:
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
@click.option(
    "--override",
    is_flag=True,
    help="Make the current view primary even without a quorum. All other nodes must be powered off, including any "
    "that were added while this one was away, or a lock can have two holders.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def bootstrap(url: str | None, as_json: bool, override: bool, yes: bool) -> int:
    """Let a new cluster start before all its nodes are present.

    A node that has no record of being in a primary view (a view with quorum) cannot vote, because it may have lost
    that record with its disk. A new cluster therefore normally waits for all configured nodes. This command lets a
    majority of them start without the rest. All nodes log its use.

    With --override, it also lets a primary view continue although too few members have a copy of the stored data.
    """
    if override:
        _warn_of_running_nodes(url)
    if override and not yes:
        click.confirm(
            "Is every node outside this view stopped or powered off? That includes any that were added while this "
            "one was away. If not, data will be lost",
            abort=True,
            err=True,
        )
    with _connect(url) as client:
        needed = client.bootstrap(override)
    if as_json:
        print_json({"needed": needed})
    else:
        accepted = (
            "Override accepted: the members continue by themselves; vsync check shows what remains to do"
            if override
            else "Bootstrap accepted: the next view may become primary"
        )
        click.echo(accepted if needed else "Nothing to do: the view is primary")
    return 0


def _warn_of_running_nodes(url: str | None) -> None:
    """The operator may know better, so this does not refuse the override."""
    from vsync.client.probe import probe
    from vsync.monitoring.health.finding import is_primary
    from vsync.monitoring.health.membership import signs_of_life

    status = probe(url, patience=2).status
    if status is not None and not is_primary(status) and (signs := signs_of_life(status)):
        say(f"Warning: another node seems to be running, and may have the quorum: {'; '.join(signs)}.", err=True)


@cli.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def version(as_json: bool) -> int:
    """Show the version of this program."""
    if as_json:
        print_json({"version": vsync.__version__})
    else:
        click.echo(f"vsync {vsync.__version__}")
    return 0


@cli.command()
@click.option(
    "-o", "--output", default="vsync.key", show_default=True, metavar="FILE", help="Where to write the key."
)
@click.option("--show", metavar="FILE", help="Show the fingerprint of this key file instead of generating a key.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def keygen(output: str, show: str | None, as_json: bool) -> int:
    """Generate a cluster key.

    Copy the key file to every node, and set [cluster] key to its path. On an installed node, the file is
    /etc/vsync/cluster.key, owned by root:vsync, with permissions 0640.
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
    """Run a three-node cluster on this machine, and kill one node to show failover."""
    from vsync.cli.demo import main

    return main(list(arguments))


@cli.command()
@click.option("-u", "--url", metavar="URL", help="Measure the cluster of this daemon instead of temporary nodes.")
@click.option(
    "--seconds", type=time_type(0.01, 3600), default="2s", show_default=True, help="The length of each measurement."
)
@click.option(
    "--size",
    type=click.IntRange(1, 64_000),
    default=64,
    show_default=True,
    metavar="BYTES",
    help="The message size.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def bench(url: str | None, seconds: float, size: int, as_json: bool) -> int:
    """Measure the latency and throughput of ordered messages.

    The command starts three temporary nodes on this machine, and ignores $VSYNC_URL. With --url, it loads your own
    cluster instead, in a group of its own.
    """
    from vsync.cli.bench import run

    return run(url, seconds, size, as_json)


def _connect(url: str | None) -> Client:
    from vsync.client.client import connect

    return connect(url, "vsync")


def _primary(answer: dict[str, Any]) -> bool:
    return bool(answer["view"] and answer["view"]["primary"])


def _verdict(answer: dict[str, Any]) -> int:
    return 0 if _primary(answer) else EXIT_NOT_PRIMARY
