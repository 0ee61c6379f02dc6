"""``dlm ls``: the names that have locks, or the requests that wait, in the whole cluster."""

from __future__ import annotations

import gc
from collections.abc import Mapping
from contextlib import closing
from typing import Any

import click
from click.core import ParameterSource

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.node_requests import find_node
from dlm.cli.output import fresh_option, in_space, json_option, print_json, print_locks, print_table
from dlm.cli.recipe_state import folded
from dlm.client.session import inspection
from dlm.types.locks import whole
from dlm.types.names import name_bytes, name_text
from dlm.types.recipe_names import ELECTION, SEMAPHORE, in_recipe_terms
from dlm.types.why import Withheld
from vsync.flows.flow import blocking
from vsync.helpers.habits import url_option
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text_table import say

WAIT_COLUMNS = ("RESOURCE", "SPACE", "WAITED", "ASKED", "NODE", "PID", "PROGRAM", "BLOCKED BY")
ROLES = {ELECTION: "leader", SEMAPHORE: "permit"}  #: what the holders of a recipe have instead of a mode

Row = Mapping[str, Any]


@click.command("ls")
@click.argument("prefix", default="")
@click.option("--waiting", is_flag=True, help="List waiting requests instead, longest wait first, up to 1,000.")
@click.option("--node", metavar="NODE", help="List only locks that this node (name or id) holds or waits for.")
@click.option(
    "--pid",
    type=click.IntRange(1, MAX_COUNT),
    metavar="PID",
    help="List only locks that this process holds or waits for.",
)
@click.option(
    "--limit", type=click.IntRange(1, 10**9), metavar="N", help="Print only the first N rows. Default: all rows."
)
@in_space
@fresh_option
@json_option
@url_option
@click.pass_context
def ls(
    context: click.Context, prefix: str, waiting: bool, node: str | None, pid: int | None, limit: int | None,
    space_name: str, fresh: bool, as_json: bool, url: str | None,
) -> None:  # fmt: skip
    """List the lock names in use, or only those that begin with PREFIX.

    The list covers the whole cluster, whichever node you ask. Unless you pass --space, --waiting covers all
    lockspaces that you have permission to open. A semaphore or an election is listed under its own name, with the
    holders of its permits or its leader. So are a registry and shards, with their workers. --json lists the
    underlying locks.
    """
    if gc.isenabled():
        gc.disable()  # it would look at all rows again and again
        context.call_on_close(gc.enable)
    everywhere = waiting and context.get_parameter_source("space_name") is ParameterSource.DEFAULT
    with closing(dlm.connect(url, space=space_name, create=False)) as locks:
        node_id = 0 if node is None else find_node(locks._latest_session.channel, node)[0]
        whose = {"node": node_id, "pid": pid or 0} if node_id or pid else {}
        if waiting:
            args = {"prefix": name_bytes(prefix), "limit": limit or MAX_COUNT, "fresh": fresh, **whose}
            answer = blocking(inspection.waits)(locks, {**args, "space": None if everywhere else space_name})
            reasons = list(map(Withheld._from_row, answer["withheld"]))
        else:
            names = blocking(inspection.find)(locks, prefix, limit and limit + 1, fresh, whose)
            reasons = locks.waiting()
            table = [] if as_json else list(folded(locks, names[:limit], bool(whose or limit), fresh))
        nodes = {} if as_json else node_names(locks._latest_session.channel)
    if as_json:
        found = _waits_json(answer) if waiting else {"locks": [whole(row).to_json() for row in names[:limit]]}
        print_json(**found, waiting=[each.to_json() for each in reasons])
    else:
        if waiting:
            rows = [_wait_cells(row, nodes) for row in in_recipe_terms(answer["waits"])]
            print_table(WAIT_COLUMNS, rows, spare=("ASKED", "PROGRAM"))
        else:
            print_locks(table, nodes)
        for line in (line for each in reasons for line in each._lines()):
            say(line)
    if waiting:
        _say_what_is_missing(answer)
    elif limit is not None and len(names) > limit:
        say(f"dlm: only the first {limit} names are shown; omit --limit to list all", err=True)


def _say_what_is_missing(answer: Row) -> None:
    if (shown := len(answer["waits"])) < answer["total"]:
        say(f"dlm: showing the longest {shown} of {answer['total']} waits; dlm ls lists all waiters", err=True)
    if answer["hidden"]:
        say(f"dlm: waits in lockspaces that you may not open: {answer['hidden']}; root can see them", err=True)


def _wait_cells(row: Row, nodes: Mapping[int, str]) -> tuple[object, ...]:
    role = "shard" if "shards" in row else ROLES[row["recipe"]["kind"]] if "recipe" in row else None
    blockers = [_blocker(one, nodes, role) for one in row["by"]] + (
        [f"{row['others']} more"] if row["others"] else []
    )
    what = name_text(row["name"]), row["space"], _span(row["waited_us"] / 1e6), row["asked"]
    node = nodes.get(row["node"], row["node"])
    return *what, node, row["pid"], row["program"] or None, ", ".join(blockers) or None


def _blocker(one: Row, nodes: Mapping[int, str], role: str | None) -> str:
    how = "ahead" if one["how"] == "ahead" else (role or one["mode"]) + "(orphan)" * one["orphan"]
    node = nodes.get(one["node"], one["node"]) or "parked"
    process = one["pid"] or f"#{one['session']}"
    return f"{node}/{process}:{how} {one['program']}".rstrip()


def _span(seconds: float) -> str:
    """Return ``4.2s``, ``3m07s`` or ``26h03m``."""
    minutes, rest = divmod(int(seconds), 60)
    if minutes >= 60:
        return f"{minutes // 60}h{minutes % 60:02}m"
    return f"{minutes}m{rest:02}s" if minutes else f"{seconds:.1f}s"


def _waits_json(answer: Row) -> dict[str, Any]:
    """Return the waits with the keys and units of the other commands."""

    def party(row: Row) -> dict[str, Any]:
        return {"handle" if key == "h" else key: value for key, value in row.items() if key != "waited_us"}

    def wait(row: Row) -> dict[str, Any]:
        by = list(map(party, row["by"]))
        found = {**party(row), "name": name_text(row["name"]), "waited_s": row["waited_us"] / 1e6, "by": by}
        if recipe := row.get("recipe"):
            found["recipe"] = {**recipe, "holders": list(map(party, recipe["holders"]))}
        return found

    return {"waits": list(map(wait, answer["waits"])), "total": answer["total"], "hidden": answer["hidden"]}
