"""Commands about failed nodes, whose locks others cannot get yet.

``dlm failures`` lists them, and ``dlm recovered`` reports that an application has recovered. ``dlm fences`` lists
those that wait for STONITH, ``dlm fence-ack`` confirms that one is down, ``dlm fence-check`` tests the agent.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import closing
from typing import Any

import click

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.node_requests import connection, find_node
from dlm.cli.output import json_option, print_json, print_table
from vsync.helpers.habits import url_option
from vsync.helpers.option_types import for_click, whole
from vsync.helpers.text import one_line
from vsync.helpers.text_table import say
from vsync.types.node_list import MAX_NODE

WARNING = """\
Node {name} (id {node}) counts as down once you confirm, and its locks can then be granted to other nodes.
If the node is still running, it may still write to the resources that these locks protect. Nothing checks this.
First make sure that it is powered off, or has restarted since it failed, or cannot reach those resources.
"""


@click.command("failures")
@json_option
@url_option
def failures(url: str | None, as_json: bool) -> None:
    """List failed nodes whose locks cannot be granted again yet.

    The NEEDS column shows what must happen first, using the names of the lockspace options.

    --fencing is the lockspace option that requires a failed node to be powered off (STONITH).
    """
    with closing(dlm.connect(url)) as locks:
        found = locks.failures()
        nodes = {} if as_json else node_names(locks._latest_session.channel)
    if as_json:
        print_json(failures=[one.to_json() for one in found])
    else:
        print_table(("SPACE", "NODE", "NEEDS", "NAMES", "SINCE"), [_failure_cells(one, nodes) for one in found])


@click.command("recovered")
@click.argument("space")
@click.argument("node")
@url_option
def recovered(url: str | None, space: str, node: str) -> None:
    """Report that lockspace SPACE has been recovered after the failure of NODE.

    The locks that NODE held in SPACE can then be granted again. NODE is a node name or id.
    """
    # An id is not looked up: the failed node may have been taken out of the cluster since.
    node_id = for_click(whole(1, MAX_NODE, "the id of a node"), "id")(node) if node.isdecimal() else 0
    with closing(dlm.connect(url, space=space, create=False)) as locks:
        locks.recovered(node_id or find_node(locks._latest_session.channel, node)[0])


@click.command("fences")
@json_option
@url_option
def fences(url: str | None, as_json: bool) -> None:
    """List failed nodes that have yet to be fenced (STONITH).

    The locks of such a node are not granted again until the node has been powered off.
    """
    with connection(url, "dlm fence") as channel:
        rows = channel.call("dlm", "fences", {})
        nodes = {} if as_json else node_names(channel)
    if as_json:
        print_json(fences=rows)
    else:
        columns = ("NODE", "ID", "SINCE", "ACTOR", "STATE", "FAILED", "EXIT", "SAID")
        print_table(columns, [_fence_cells(row, nodes) for row in rows], wrap=("SAID",))


@click.command("fence-ack")
@click.argument("node")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@url_option
def fence_ack(url: str | None, node: str, yes: bool) -> int:
    """Confirm that the failed node NODE is powered off.

    Locks that were blocked until NODE is fenced (STONITH) can then be granted again. NODE is a node name or id.

    Only root and the daemon's user may run this command. The log records who ran it.
    """
    found = [row for row in _call(url, "fences", {}) if node in (row["name"], str(row["node"]))]
    if not found:
        say(f"dlm: no STONITH is pending for node {node!r}; see dlm fences", err=True)
        return 1
    row = found[0]
    click.echo(WARNING.format(name=one_line(row["name"]), node=row["node"]), nl=False, err=True)
    if not yes and not sys.stdin.isatty():
        raise click.UsageError("no terminal to ask for confirmation: pass --yes if you are sure")
    if not yes and click.prompt("If you are sure, type the node's name", err=True) != row["name"]:
        click.echo("dlm: nothing was done", err=True)
        return 1
    _call(url, "fence_ack", {"node": row["node"]})
    say(f"node {row['name']} counts as down")
    return 0


@click.command("fence-check")
@click.argument("node")
@url_option
def fence_check(url: str | None, node: str) -> int:
    """Ask the fence agent whether NODE is powered on.

    The agent runs on this host, and does not power anything on or off. NODE is a node name or id.

    Only root and the daemon's user may run this command. The exit code is 1 if the agent cannot determine the power
    state.
    """
    with connection(url, "dlm fence") as channel:
        node_id, name = find_node(channel, node)
        done = channel.call("dlm", "fence_check", {"node": node_id})
    state = {0: "on", 2: "off"}.get(done["exit"])
    failed = "failed" if done["exit"] is None else f"exit {done['exit']}"
    say(f"{name}: {state or failed}{': ' if done['said'] else ''}{done['said']}")
    return 0 if state else 1


def _failure_cells(one: dlm.FailureInfo, nodes: Mapping[int, str]) -> tuple[object, ...]:
    names = "all" if one.names is None else str(one.names)
    return one.space, nodes.get(one.node, one.node), ", ".join(one.needs), names, f"{one.since_s:.0f}s"


def _fence_cells(row: dict[str, Any], nodes: Mapping[int, str]) -> tuple[object, ...]:
    state = row["step"] or ("no agent" if row["actor"] is None else "its work")
    if row["due_us"]:
        state += f", {row['due_us'] / 1e6:.0f} s"
    failed = f"{row['attempts']}" + (f", {row['given_up']} gave up" if row["given_up"] else "")
    code = None if row["exit"] is None else str(row["exit"])
    since = f"{row['since_us'] / 1e6:.0f} s"
    actor = nodes.get(row["actor"], row["actor"])
    return row["name"], row["node"], since, actor, state, failed, code, row["said"] or None


def _call(url: str | None, verb: str, args: dict[str, Any]) -> Any:
    """Send a request to this host's node. Raises ``DLMError``."""
    with connection(url, "dlm fence") as channel:
        return channel.call("dlm", verb, args)
