"""``vsync keys``: which cluster keys the nodes have, and how to change them while the cluster runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from vsync.cli.options import daemon_options, manage, print_json
from vsync.client.client import Client, connect
from vsync.helpers.text_table import say, show

_RELOAD_S = 30.0


@click.group()
def keys() -> None:
    """Inspect and rotate the cluster key without downtime.

    In a managed cluster, run "vsync keys rotate". With static configuration, make the following changes one at a
    time. Make each change in the configuration file of every node, and run "vsync keys reload" there.

    \b
    1. key = OLD, next_key = NEW
    2. key = NEW, previous_key = OLD
    3. key = NEW
    """


@keys.command("show")
@daemon_options
def show_(url: str | None, as_json: bool) -> int:
    """List each node's key fingerprints, and the key rotation step that it has reached."""
    with connect(url, "vsync") as client:
        _show(client, as_json)
    return 0


@keys.command()
@daemon_options
@click.option(
    "--force",
    is_flag=True,
    help="Reload even if this node would lose contact with other nodes, and possibly lose its locks.",
)
def reload(url: str | None, as_json: bool, force: bool) -> int:
    """Make this host's node reload the keys named in its configuration file."""
    with connect(url, "vsync") as client:
        client.channel.call("node", "reload_keys", {"force": force}, _RELOAD_S)
        _show(client, as_json)
    return 0


@keys.command()
@daemon_options
@click.option(
    "--force",
    is_flag=True,
    help="Rotate the key even if nodes are absent. Those nodes must then join the cluster again.",
)
def rotate(url: str | None, as_json: bool, force: bool) -> int:
    """Replace the cluster key on all nodes of a managed cluster.

    No locks are lost, but unused invitations become invalid. If a rotation is interrupted, run the command again on
    any member. It completes the interrupted rotation, and then rotates the key once more.
    """
    with connect(url, "vsync") as client:
        answer = manage(client, "rotate_key", force=force)
    if as_json:
        print_json(answer)
        return 0
    say(f"{'Finished the previous key rotation. ' * answer['resumed']}All members have key {answer['key']}.")
    if answer.get("join_secret"):
        remedy = "to keep a host out, run vsync autopilot revoke, and rotate the key again"
        say(f"vsync: any host that knows the join secret can still join; {remedy}", err=True)
    for name in answer["absent"]:
        say(
            f"vsync: node {name} was absent and may be unable to rejoin; if so, run vsync invite --replace {name}",
            err=True,
        )
    return 0


def _show(client: Client, as_json: bool) -> None:
    known = client.status()["transport"].get("keys", [])
    rows = [{**row, "step": _step(row, known)} for row in known]
    if as_json:
        print_json({"nodes": rows})
    elif rows:
        table = [(r["name"], r["key"] or "unknown", r["next_key"], r["previous_key"], r["step"]) for r in rows]
        show(("NODE", "KEY", "NEXT KEY", "PREVIOUS KEY", "STEP"), table)
    else:
        say("This cluster has no key")


def _step(row: Mapping[str, Any], rows: Sequence[Mapping[str, Any]]) -> int | None:
    """Return the last step that a node has taken; ``None`` if that is unknown, or no change is under way."""
    if row["next_key"] or row["previous_key"]:
        return 1 if row["next_key"] else 2
    alike = [other for other in rows if other["key"] == row["key"]]
    if any(other["previous_key"] for other in alike):
        return 3
    return 0 if any(other["next_key"] for other in alike) else None
