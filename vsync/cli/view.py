"""``vsync view``: show and set the members by hand, under policy ``manual``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from vsync.cli.options import EXIT_NOT_PRIMARY, daemon_options, print_json, seconds
from vsync.client.client import connect
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text_table import say


@click.group(invoke_without_command=True)
@daemon_options
@click.pass_context
def view(context: click.Context, url: str | None, as_json: bool) -> int:
    """Show the manual membership list.

    The list contains the nodes that an operator has named as members. This command requires [quorum] policy =
    "manual".
    """
    context.obj = url, as_json
    if context.invoked_subcommand is not None:
        return 0
    with connect(url, "vsync") as client:
        return _show(client.word(), as_json)


@view.command("set")
@daemon_options
@click.argument("nodes", nargs=-1, required=True, metavar="NODE…")
@click.option(
    "--off",
    multiple=True,
    metavar="NODE",
    help="Declare that this node is powered off. If it is still running, a lock can have two holders. "
    "Repeat for each node.",
)
@click.option(
    "--after",
    type=click.IntRange(1, MAX_COUNT),
    metavar="N",
    help="Refuse the change unless membership list N is the latest.",
)
@click.option("--timeout", type=seconds, default="10s", show_default=True, help="How long to wait for the nodes.")
@click.pass_obj
def set_(
    outer: tuple[str | None, bool],
    url: str | None,
    as_json: bool,
    nodes: tuple[str, ...],
    off: tuple[str, ...],
    after: int | None,
    timeout: float,
) -> int:
    """Set the manual membership list to exactly these nodes.

    The new list is in effect when the command returns. All nodes on it must be running. A majority of the previous
    list must also be present. Otherwise, you must power off every absent node and declare it with --off.
    """
    with connect(url or outer[0], "vsync") as client:
        return _show(client.set_view(nodes, off=off, after=after, timeout=timeout), as_json or outer[1])


def _show(answer: Mapping[str, Any], as_json: bool) -> int:
    if as_json:
        print_json(answer)
    else:
        say(f"List       {answer['word']}  {'PRIMARY' if answer['primary'] else 'NON-PRIMARY'}")
        for title, key in (("Named", "named"), ("Away", "away"), ("Not named", "not_named")):
            if answer[key]:
                say(f"{title:<10} {' '.join(answer[key])}")
        if ";" in answer["why"] or not answer["primary"]:  # it says more than who is named
            say(f"Quorum     {answer['why']}")
    return 0 if answer["primary"] else EXIT_NOT_PRIMARY
