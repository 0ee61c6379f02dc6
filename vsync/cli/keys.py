"""``vsync keys``: which cluster keys the nodes have, and how to change them while the cluster runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from vsync.cli.options import daemon_options, manage, print_json
from vsync.client.client import Client, connect
from vsync.errors import VsyncError
from vsync.helpers.text_table import say, show

__all__ = ["keys"]

_RELOAD_S = 30.0


@click.group()
def keys() -> None:
    """Show and change the cluster key without a stop.

    A managed cluster needs only vsync keys rotate. With key files, take each of these steps in the configuration
    of every node, each followed by vsync keys reload.

    \b
    1. key = OLD, next_key = NEW
    2. key = NEW, previous_key = OLD
    3. key = NEW
    """


@keys.command("show")
@daemon_options
def show_(url: str | None, as_json: bool) -> int:
    """List the fingerprints of each node's keys, and the step of a change that it has taken."""
    with connect(url, "vsync") as client:
        _show(client, as_json)
    return 0


@keys.command()
@daemon_options
@click.option("--force", is_flag=True, help="Even if this node then loses other nodes, and perhaps its locks.")
def reload(url: str | None, as_json: bool, force: bool) -> int:
    """Let this host's node use the keys that its configuration file names now."""
    with connect(url, "vsync") as client:
        client.channel.call("node", "reload_keys", {"force": force}, _RELOAD_S)
        _show(client, as_json)
    return 0


@keys.command()
@daemon_options
@click.option("--force", is_flag=True, help="Even if nodes are absent. They must join anew then.")
def rotate(url: str | None, as_json: bool, force: bool) -> int:
    """Give all nodes of a managed cluster a new key. No lock is lost.

    Run again, at any member, it finishes a change that was cut off, and then makes another key. Open invitations
    become invalid.
    """
    with connect(url, "vsync") as client:
        answer = manage(client, "rotate_key", force=force)
    if as_json:
        print_json(answer)
        return 0
    say(f"{'The change that was under way is finished. ' * answer['resumed']}All members have key {answer['key']}.")
    for name in answer["absent"]:
        say(f"vsync: node {name} may be shut out; if so, run vsync invite --replace {name}", err=True)
    return 0


def _show(client: Client, as_json: bool) -> None:
    transport = client.status()["transport"]
    if transport.get("key") and "keys" not in transport:
        raise VsyncError("this daemon is too old to change its key while it runs: upgrade and restart it")
    known = transport.get("keys", [])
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
