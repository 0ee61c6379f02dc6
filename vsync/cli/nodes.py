"""``vsync nodes``: which nodes belong to the cluster, and how to change that while it runs."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Literal

import click

from vsync.cli.options import EXIT_ERROR, daemon_options, manage, print_json
from vsync.client.client import Client, connect
from vsync.errors import RequestFailed
from vsync.helpers.option_types import leading_url
from vsync.helpers.text import as_word
from vsync.helpers.text_table import say, show
from vsync.types.node_list import MAX_NODE, MAX_VOTES

_Kind = Literal["add", "remove", "replace", "set"]

_KEY_STAYS = (
    "The cluster key on the removed host stays valid. If others may get its disk, run vsync keys rotate, or with "
    "static configuration replace the key in the files. A host that has not yet learnt of its removal then never "
    "does, so run vsync leave --force there."
)


class _Group(click.Group):
    """``vsync nodes`` alone lists them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        rest = leading_url(args)[1]
        wants_help = rest[:1] in (["-h"], ["--help"])
        return super().parse_args(ctx, args if rest and (rest[0][:1] != "-" or wants_help) else ["ls", *args])


@click.group(cls=_Group)
def nodes() -> None:
    """Manage the cluster's nodes and network links.

    Without a subcommand, this lists the nodes. Changes require quorum, are made one at a time, and are in effect
    when the command returns.

    The [[nodes]] tables in the configuration files define only the initial node list. To update them, paste in the
    output of "vsync nodes export".
    """


def _votes(default: str) -> Callable[..., Any]:
    return click.option(
        "--votes", type=click.IntRange(0, MAX_VOTES), help=f"The node's number of votes. Default: {default}."
    )


@nodes.command()
@daemon_options
def ls(url: str | None, as_json: bool) -> int:
    """List the nodes that belong to the cluster."""
    with connect(url, "vsync") as client:
        _show(client.nodes(), as_json)
    return 0


@nodes.command()
@daemon_options
@click.argument("name")
@click.argument("addresses", nargs=-1, required=True)
@click.option(
    "--id",
    "node",
    type=click.IntRange(1, MAX_NODE),
    help="The id of the new node. Default: one more than the highest id so far.",
)
@_votes("1")
def add(url: str | None, as_json: bool, node: int | None, **what: Any) -> int:
    """Add the node NAME to the cluster.

    Give one address (host:port) for each link, in the same order as for the other nodes. The new node's
    configuration file must list the node itself and at least one existing node. The node cannot vote until it has
    been in a primary view (a view with quorum).

    In a managed cluster, use "vsync invite" instead.
    """

    def command(client: Client) -> Mapping[str, Any]:
        is_managed = "key_store" in client.status(brief=True)
        answer = client.change_nodes("add", node, **what)
        if is_managed:
            say(
                "vsync: this cluster is managed, so the node cannot join unless it already has the cluster key "
                f"and this id; if it does not, run vsync nodes remove {what['name']}, and then vsync invite",
                err=True,
            )
        return answer

    return _run(url, as_json, command)


@nodes.command()
@daemon_options
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def remove(url: str | None, as_json: bool, node: str, yes: bool) -> int:
    """Remove NODE (name or id) from the cluster.

    If the node's host still works, run "vsync leave" there instead. With static configuration, first set the node's
    votes to 0 and stop its daemon.

    The cluster key on the node's disk stays valid. The command does not rotate it, because a removed node needs
    the key to learn of its removal.
    """
    if not yes:
        click.confirm(f"Remove {as_word(node)} from the cluster?", abort=True, err=True)
    code = _change(url, as_json, "remove", node)
    if code == 0 and not as_json:
        say(_KEY_STAYS, err=True)
    return code


@nodes.command()
@daemon_options
@click.argument("node")
@click.argument("addresses", nargs=-1)
@click.option("--name", default="", help="The new name of the node. Default: unchanged.")
@_votes("unchanged")
def replace(url: str | None, as_json: bool, node: str, **what: Any) -> int:
    """Transfer NODE's id and votes to a different machine, or to the same machine with a new disk.

    If ADDRESSES are given, they replace the node's addresses. The daemon on the previous machine must be stopped,
    and the state that it stored is no longer valid.

    In a managed cluster, use "vsync invite --replace" instead.
    """
    return _change(url, as_json, "replace", node, **what)


@nodes.command("set")
@daemon_options
@click.argument("node")
@click.option("--address", "addresses", multiple=True, help="The new address of the node. Repeat for each link.")
@click.option("--name", default="", help="The new name of the node. Default: unchanged.")
@_votes("unchanged")
def set_(url: str | None, as_json: bool, node: str, **what: Any) -> int:
    """Change the votes, addresses or name of NODE.

    The node keeps its stored state. With --votes 0, autopilot never gives it a vote, even if it is a standby.
    """

    def command(client: Client) -> Mapping[str, Any]:
        if what["votes"] == 0 and _is_vote_due(client, node):
            manage(client, "withhold_vote", node=node)
            if not (what["name"] or what["addresses"]):
                return client.nodes()
        return client.change_nodes("set", node, **what)

    return _run(url, as_json, command)


def _is_vote_due(client: Client, node: str) -> bool:
    """True if autopilot may give this node a vote. That is in the key store, and not in the node list."""
    store = client.status(brief=True).get("key_store", {})
    due = {*store["votes_due"], *store["autopilot"].get("standbys", ())} if "autopilot" in store else set()
    rows = client.nodes()["nodes"] if due else ()
    return any(node in (row["name"], str(row["id"])) and row["id"] in due and not row["votes"] for row in rows)


@nodes.command("add-link")
@daemon_options
@click.argument("pairs", nargs=-1, required=True, metavar="NODE=ADDRESS...")
def add_link(url: str | None, as_json: bool, pairs: tuple[str, ...]) -> int:
    """Add a network link to all nodes.

    Give one additional ADDRESS (host:port) for every NODE (name or id). No node has to restart.
    """
    addresses = {node: address for node, _, address in (pair.partition("=") for pair in pairs)}
    if len(addresses) < len(pairs) or not all(addresses.values()):
        raise click.UsageError("name each node once, as in a=10.1.0.1:7410 b=10.1.0.2:7410")
    return _run(url, as_json, lambda client: client.add_link(addresses))


@nodes.command("remove-link")
@daemon_options
def remove_link(url: str | None, as_json: bool) -> int:
    """Remove the last network link from all nodes.

    The last address of each node is removed. The command fails if that link is this node's only working connection
    to some other node.
    """

    def command(client: Client) -> Mapping[str, Any]:
        if names := _need_last_link(client.status()["transport"].get("links", [])):
            raise RequestFailed(
                "invalid", f"only the last link reaches {', '.join(names)}: repair another link first"
            )
        return client.remove_link()

    return _run(url, as_json, command)


def _need_last_link(links: list[dict[str, Any]]) -> list[str]:
    """Return the nodes to which only the last of several links works."""
    last = max((row["link"] for row in links), default=0)
    up = [row for row in links if last and row["state"] != "down"]
    return sorted({row["name"] for row in up} - {row["name"] for row in up if row["link"] < last})


@nodes.command("end-probation")
@daemon_options
@click.argument("node")
def end_probation(url: str | None, as_json: bool, node: str) -> int:
    """Lift the probation of NODE (name or id) after its host has been repaired.

    Probation keeps a node out of the ring after repeated failures. You can run this command on any member. The node
    rejoins as soon as it responds to all members in time.
    """
    with connect(url, "vsync") as client:
        answer = client.end_probation(node)
    if as_json:
        print_json(answer)
    else:
        say(f"The probation of {as_word(node)} has ended. It joins as soon as it responds to all members in time.")
    return 0


@nodes.command()
@daemon_options
def export(url: str | None, as_json: bool) -> int:
    """Print the [[nodes]] tables for the configuration files."""
    with connect(url, "vsync") as client:
        answer = client.nodes()
    if as_json:
        _show(answer, as_json)
    else:
        for line in _tables(answer):
            say(line)
    return 0


def _tables(answer: Mapping[str, Any]) -> list[str]:
    lines = [f"# The nodes of the cluster, version {answer['version']}."]
    for row in answer["nodes"]:
        one = len(row["addresses"]) == 1
        where = json.dumps(row["addresses"][0] if one else row["addresses"])
        lines += ["", "[[nodes]]", f"id = {row['id']}", f'name = "{row["name"]}"']
        lines += [f"{'address' if one else 'addresses'} = {where}", f"votes = {row['votes']}"]
    return lines


def _change(url: str | None, as_json: bool, kind: _Kind, node: str | int | None, **what: Any) -> int:
    return _run(url, as_json, lambda client: client.change_nodes(kind, node, **what))


def _run(url: str | None, as_json: bool, command: Callable[[Client], Mapping[str, Any]]) -> int:
    with connect(url, "vsync") as client:
        try:
            answer = command(client)
        except TimeoutError:
            click.echo("vsync: timed out, but the change may still take effect; check with vsync nodes", err=True)
            return EXIT_ERROR
    _show(answer, as_json)
    return 0


def _show(answer: Mapping[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(answer)
        return
    file = "Node list from this host's configuration file: no view has been primary yet"
    say(f"Version {answer['version']}" if answer["version"] else file)
    rows = [
        (row["id"], row["name"], ", ".join(row["addresses"]), row["votes"], row["state"], row["since"] or "-")
        for row in answer["nodes"]
    ]
    show(("ID", "NAME", "ADDRESS", "VOTES", "STATE", "SINCE"), rows)
    if answer["remedy"]:
        say(f"vsync: {answer['remedy']}", err=True)
