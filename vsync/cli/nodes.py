"""``vsync nodes``: which nodes belong to the cluster, and how to change that while it runs."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Literal

import click

from vsync.cli.options import EXIT_ERROR, daemon_options, print_json
from vsync.client.client import Client, connect
from vsync.errors import RequestFailed, VsyncError
from vsync.helpers.option_types import leading_url
from vsync.helpers.text import as_word
from vsync.helpers.text_table import say, show
from vsync.node_list import MAX_NODE, MAX_VOTES

__all__ = ["nodes"]

_Kind = Literal["add", "remove", "replace", "set"]


class _Group(click.Group):
    """``vsync nodes`` alone lists them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        rest = leading_url(args)[1]
        wants_help = rest[:1] in (["-h"], ["--help"])
        return super().parse_args(ctx, args if rest and (rest[0][:1] != "-" or wants_help) else ["ls", *args])


@click.group(cls=_Group)
def nodes() -> None:
    """List, add, remove and replace nodes; add and remove links. Without a command: list them.

    A change is made in a primary view, one at a time, and is in force when the command returns. The [[nodes]]
    tables of configuration files are the cluster's beginning only; `vsync nodes export` prints what to paste there.
    """


def _votes(default: str) -> Callable[..., Any]:
    return click.option("--votes", type=click.IntRange(0, MAX_VOTES), help=f"Its votes. Default: {default}.")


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
@click.option("--id", "node", type=click.IntRange(1, MAX_NODE), help="Default: one more than the highest so far.")
@_votes("1")
def add(url: str | None, as_json: bool, node: int | None, **what: Any) -> int:
    """Take in a new node: NAME at ADDRESS (host:port; one for each link, in the order of the others').

    Its own file must list it and at least one of the others. It has no vote before it has been in a primary view.
    In a managed cluster use vsync invite instead.
    """

    def command(client: Client) -> Mapping[str, Any]:
        is_managed = "key_store" in client.status(brief=True)
        answer = client.change_nodes("add", node, **what)
        if is_managed:
            say(
                "vsync: this cluster is managed, so the node stays absent unless it has the cluster key and that "
                f"id already; otherwise run vsync nodes remove {what['name']}, and then vsync invite",
                err=True,
            )
        return answer

    return _run(url, as_json, command)


@nodes.command()
@daemon_options
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask.")
def remove(url: str | None, as_json: bool, node: str, yes: bool) -> int:
    """Take NODE (name or id) out of the cluster.

    If its host still works, run vsync leave there instead. With hand-written files, set its votes to 0 and stop its
    vsyncd first.
    """
    if not yes:
        click.confirm(f"Take {as_word(node)} out of the cluster?", abort=True, err=True)
    return _change(url, as_json, "remove", node)


@nodes.command()
@daemon_options
@click.argument("node")
@click.argument("addresses", nargs=-1)
@click.option("--name", default="", help="Its name. Default: as it was.")
@_votes("as they were")
def replace(url: str | None, as_json: bool, node: str, **what: Any) -> int:
    """Give NODE's id and votes to another machine, or to the same one with a new disk; at ADDRESS, if given.

    What the former machine has stored does not count any more. Its vsyncd must be off. In a managed cluster use
    vsync invite --replace instead.
    """
    return _change(url, as_json, "replace", node, **what)


@nodes.command("set")
@daemon_options
@click.argument("node")
@click.option("--address", "addresses", multiple=True, help="Where it is from now on; again for each link.")
@click.option("--name", default="", help="Its name.")
@_votes("as they were")
def set_(url: str | None, as_json: bool, node: str, **what: Any) -> int:
    """Change NODE's votes, addresses or name; it keeps its disk."""
    return _change(url, as_json, "set", node, **what)


@nodes.command("add-link")
@daemon_options
@click.argument("pairs", nargs=-1, required=True, metavar="NODE=ADDRESS...")
def add_link(url: str | None, as_json: bool, pairs: tuple[str, ...]) -> int:
    """Add a network: one more ADDRESS (host:port) for every NODE (name or id). No node has to restart."""
    addresses = {node: address for node, _, address in (pair.partition("=") for pair in pairs)}
    if len(addresses) < len(pairs) or not all(addresses.values()):
        raise click.UsageError("name each node once, as in a=10.1.0.1:7410 b=10.1.0.2:7410")
    return _run(url, as_json, lambda client: client.add_link(addresses))


@nodes.command("remove-link")
@daemon_options
def remove_link(url: str | None, as_json: bool) -> int:
    """Take the last address from every node. It is refused if this node reaches another by that link alone."""

    def command(client: Client) -> Mapping[str, Any]:
        if names := _need_last_link(client.status()["transport"].get("links", [])):
            raise RequestFailed("invalid", f"only the last link reaches {', '.join(names)}: repair another first")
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
    """End the probation of NODE (name or id) after its host was repaired.

    Run it on any member. The node joins as soon as it answers all members in time.
    """
    with connect(url, "vsync") as client:
        try:
            answer = client.end_probation(node)
        except RequestFailed as error:
            if error.code == "unknown_verb":
                raise VsyncError("this daemon is too old to put nodes on probation: see vsync check") from None
            raise
    if as_json:
        print_json(answer)
    else:
        say(f"The probation of {as_word(node)} has ended. It joins as soon as it answers all members in time.")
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
            click.echo(
                "vsync: the change is not in force yet, and may still come or not: look at vsync nodes", err=True
            )
            return EXIT_ERROR
    _show(answer, as_json)
    return 0


def _show(answer: Mapping[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(answer)
        return
    file = "As in this host's file: no view has been primary yet"
    say(f"Version {answer['version']}" if answer["version"] else file)
    rows = [
        (row["id"], row["name"], ", ".join(row["addresses"]), row["votes"], row["state"], row["since"] or "-")
        for row in answer["nodes"]
    ]
    show(("ID", "NAME", "ADDRESS", "VOTES", "STATE", "SINCE"), rows)
    if answer["remedy"]:
        say(f"vsync: {answer['remedy']}", err=True)
