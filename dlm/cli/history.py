"""``dlm history NAME``: what has happened to a name, and who held it at a position."""

from __future__ import annotations

import click

import dlm
from dlm.cli.output import in_space, json_option, print_json, print_table
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text_table import say

__all__ = ["COLUMNS", "cells", "history"]

COLUMNS = ("POSITION", "AGO", "EVENT", "NODE", "PID", "PROGRAM", "MODE", "FENCE", "REMARK")


@click.command("history")
@click.argument("name")
@in_space
@click.option(
    "--at", "position", type=click.IntRange(0, MAX_COUNT), metavar="N", help="Show who held it at position N."
)
@click.option("--limit", "-n", type=click.IntRange(1, 1000), default=100, show_default=True, help="Most events.")
@json_option
@click.pass_obj
def history(url: str | None, name: str, space_name: str, position: int | None, limit: int, as_json: bool) -> int:
    """Show what happened to NAME, oldest event first.

    These are the events that this host's node remembers.

    A + after a position: the node decided alone, some time after that position. Exit code 1 if nothing is known.
    """
    with dlm.connect(url, space=space_name, create=False) as locks:
        if position is not None:
            return _print_held(locks.held_at(name, position), as_json)
        found = locks.history(name, limit=limit)
    if as_json:
        print_json(history=found.to_json())
    elif found.events:
        print_table(COLUMNS, [cells(event) for event in found], spare=("FENCE", "POSITION"), wrap=("REMARK",))
    else:
        say(f"dlm: nothing is known of {name!r} since position {found.since}", err=True)
    return 0 if found.events else 1


def _print_held(past: dlm.HeldAt, as_json: bool) -> int:
    if as_json:
        print_json(held=past.to_json())
        return 0
    word = "to" if past.state == "private" else "from"
    owner = "" if past.owner is None else f" {word} node {past.owner}"
    say(f"position {past.position}: {past.state}{owner}")
    if past.holders is None:
        click.echo("this node does not know its holders")
    elif past.holders:
        rows = [(one.node or "parked", one.pid, one.program or None, one.mode, one.fence) for one in past.holders]
        print_table(("NODE", "PID", "PROGRAM", "MODE", "FENCE"), rows)
    return 0


def cells(event: dlm.LockEvent) -> tuple[object, ...]:
    """Return the columns of one event."""
    mode = event.asked if event.what in ("waiting", "refused", "cancelled") else event.mode or event.before
    when = f"{event.position}{'+' if event.own else ''}", f"{event.ago_s:.3f}s"
    who = event.node if event.of_name else event.node or None, event.pid, event.program or None
    return *when, event.what, *who, mode, event.fence, event.remark
