"""``dlm history NAME``: what has happened to a name, and who held it at a position."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing

import click

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.output import in_space, json_option, print_json, print_table, where_queues_are
from dlm.session import inspection
from dlm.session.flows import blocking
from dlm.types.names import name_bytes
from vsync.helpers.habits import url_option
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text_table import say

COLUMNS = ("POSITION", "AGO", "EVENT", "NODE", "PID", "PROGRAM", "MODE", "FENCE", "REMARK")
WORDS = {"shared": "replicated"}  #: for people, who take "shared" for the lock mode


@click.command("history")
@click.argument("name")
@in_space
@click.option(
    "--at",
    "position",
    type=click.IntRange(0, MAX_COUNT),
    metavar="N",
    help="Show who held the lock at position N in the event order.",
)
@click.option(
    "--limit",
    "-n",
    type=click.IntRange(1, MAX_COUNT),
    metavar="N",
    help="Show only the last N events. Default: all.",
)
@json_option
@url_option
def history(
    url: str | None, name: str, space_name: str, position: int | None, limit: int | None, as_json: bool
) -> int:
    """Show the history of the lock NAME, oldest event first.

    The history contains only the events that this host's node still remembers. The exit code is 1 if it has none.

    A position is a sequence number in the event order that all nodes agree on. A + after a position means that the
    node made the decision locally, at some time after that position.

    The events private, handover and replicated say which nodes store the lock, and do not change its holder. After
    a failure, a program learns of its grant only when the previous holder's lease has expired.

    The event suspended means that the lock was resumed later, or can still be. Otherwise the event reads lost, or
    released if only the session ended. --json always uses these two words.
    """
    with closing(dlm.connect(url, space=space_name, create=False)) as locks:
        nodes = {} if as_json else node_names(locks.session.channel)
        if position is not None:
            return _print_held(locks.held_at(name, position), as_json, nodes)
        # The reply itself, because a ``LockEvent`` does not tell a suspension from a loss.
        answer = blocking(inspection.events)(locks, name_bytes(name), None, limit)
    found = dlm.NameHistory.from_answer(answer)
    if as_json:
        print_json(history=found.to_json())
    elif found.events:
        words = [
            "suspended" if row.get("suspended") else WORDS.get(row["what"], row["what"]) for row in answer["events"]
        ]
        rows = [cells(event, word, nodes) for event, word in zip(found, words, strict=True)]
        print_table(COLUMNS, rows, spare=("FENCE", "POSITION"), wrap=("REMARK",))
    else:
        say(f"dlm: no events are recorded for {name!r} since position {found.since}", err=True)
    if answer.get("is_cut"):
        say(f"dlm: earlier events cannot be listed, because position {found.since} has too many", err=True)
    return 0 if found.events else 1


def _print_held(past: dlm.HeldAt, as_json: bool, nodes: Mapping[int, str]) -> int:
    if as_json:
        print_json(held=past.to_json())
        return 0
    where = f"the queues are {where_queues_are(past.state, past.owner, nodes)}"
    say(f"position {past.position}: {'free' if past.state == 'free' else where}")
    if past.holders is None:
        click.echo("this node does not know who held the lock")
    elif past.holders:
        rows = [
            (nodes.get(one.node, one.node) or "parked", one.pid, one.program or None, one.mode, one.fence)
            for one in past.holders
        ]
        print_table(("NODE", "PID", "PROGRAM", "MODE", "FENCE"), rows)
    return 0


def cells(event: dlm.LockEvent, what: str, nodes: Mapping[int, str]) -> tuple[object, ...]:
    """Return the columns of one event, which is called ``what``."""
    mode = event.asked if event.what in ("waiting", "refused", "cancelled") else event.mode or event.before
    when = f"{event.position}{'+' if event.own else ''}", f"{event.ago_s:.3f}s"
    who = nodes.get(event.node, event.node), event.pid, event.program or None
    return *when, what, *who, mode, event.fence, event.remark_with(nodes)
