"""``dlm history NAME``: what has happened to a name, and who held it at a position."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any

import click

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.output import in_space, json_option, print_json, print_table, where_queues_are
from dlm.cli.recipe_state import title
from dlm.client.session import inspection
from dlm.protocol.arguments import MAX_RECIPE_NAME
from dlm.protocol.permits import MAX_PERMITS, permit_name
from dlm.recipes.by_name import LOCK, SUFFIXES
from dlm.types.history import NameHistory
from dlm.types.names import name_bytes, name_text
from dlm.types.recipe_names import REGISTRY, SEMAPHORE, SHARDS, SHARDS_GATE, SHARDS_SUFFIX, permit_number
from vsync.flows.flow import run
from vsync.helpers.habits import url_option
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text import as_word
from vsync.helpers.text_table import say

COLUMNS = ("POSITION", "AGO", "EVENT", "NODE", "PID", "PROGRAM", "MODE", "FENCE", "REMARK")
WORDS = {"shared": "replicated"}  #: for people, who take "shared" for the lock mode
UNITS = {SEMAPHORE: "permit", SHARDS: "shard"}

Answer = Mapping[str, Any]
Worded = tuple[dlm.LockEvent, str]  #: an event, and what people call it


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
    """Show the history of the lock or recipe NAME, oldest event first.

    The history contains only the events that this host's node still remembers. The exit code is 1 if it has none.

    A position is a sequence number in the event order that all nodes agree on. A + after a position means that the
    node made the decision locally, at some time after that position.

    The events private, handover and replicated say which nodes store the lock, and do not change its holder. After
    a failure, a program learns of its grant only when the previous holder's lease has expired.

    The event suspended means that the lock was resumed later, or can still be. Otherwise the event reads lost, or
    released if only the session ended. --json always uses these two words.
    """
    with closing(dlm.connect(url, space=space_name, create=False)) as locks:
        nodes = {} if as_json else node_names(locks._latest_session.channel)
        key = name_bytes(name)
        if position is not None:
            return _held_at(locks, key, position, as_json, nodes)
        answer = _events(locks, key, limit)
        recipes = {kind: rows for kind, parts in _recipes(locks, key) if (rows := _merged(parts)[-(limit or 0) :])}
    found = NameHistory._from_answer(answer)
    if as_json:
        others = [
            {"kind": kind, "name": name_text(key), "events": [event.to_json() for event, _ in rows]}
            for kind, rows in recipes.items()
        ]
        print_json(history=found.to_json(), **({"recipes": others} if others else {}))
    elif found.events or recipes:
        if found.events:
            _print_events(_worded(answer), LOCK, nodes)
        for kind, rows in recipes.items():
            say(f"{title(kind, key)}:")
            _print_events(rows, kind, nodes)
    else:
        say(f"dlm: no events are recorded for {name!r} since position {found.since}", err=True)
    if answer.get("is_cut"):
        say(f"dlm: earlier events cannot be listed, because position {found.since} has too many", err=True)
    return 0 if found.events or recipes else 1


def _events(locks: dlm.Client, lock: bytes, limit: int | None = None) -> Answer:
    """Return the reply itself, because a ``LockEvent`` does not tell a suspension from a loss."""
    return run(inspection.events(locks, lock, None, limit))


def _recipes(locks: dlm.Client, name: bytes) -> Iterator[tuple[str, dict[bytes, Answer]]]:
    """Yield each recipe that is or was called ``name``, with the history of each of its locks.

    A recipe that has ended has left no value block to recognize it by, so the name of its lock must suffice. Only
    registrations and shards are recognized in the history, by their ids.
    """

    def known(lock: bytes) -> Answer | None:
        answer = _events(locks, lock)
        return answer if answer["events"] or locks.show(lock) else None

    def with_permits(gate: bytes) -> Iterator[tuple[bytes, Answer]]:
        """A gate where nobody has waited may have no events."""
        if answer := known(gate):
            yield gate, answer
        for number in range(MAX_PERMITS):
            # A permit is granted only while all lower ones are taken, so the known ones have no gap.
            if (answer := known(permit := permit_name(gate, number))) is None:
                return
            yield permit, answer

    def has_ids(parts: Mapping[bytes, Answer]) -> bool:
        in_events = any("registration" in row for answer in parts.values() for row in answer["events"])
        return in_events or any(one.label for lock in parts for one in locks.holders(lock) or ())

    for kind, suffix in SUFFIXES.items() if len(name) <= MAX_RECIPE_NAME else ():
        if kind == SEMAPHORE:
            parts = dict(with_permits(name + suffix))
        else:
            parts = {name + suffix: answer} if (answer := known(name + suffix)) else {}
        if kind == SHARDS:
            parts.update(with_permits(name + SHARDS_GATE))
        if kind in (REGISTRY, SHARDS):
            is_recipe = has_ids(parts)
        else:
            is_recipe = bool(parts) and not (name.endswith(SHARDS_SUFFIX) and has_ids(parts))
        if is_recipe:
            yield kind, parts


def _worded(answer: Answer) -> list[Worded]:
    words = (
        "suspended" if row.get("suspended") else WORDS.get(row["what"], row["what"]) for row in answer["events"]
    )
    return list(zip(NameHistory._from_answer(answer), words, strict=True))


def _merged(parts: Mapping[bytes, Answer]) -> list[Worded]:
    """Return the events of a recipe's locks as one history. All ages are counted from the same moment."""
    now = max(answer["now_us"] for answer in parts.values())
    rows = [row for answer in parts.values() for row in _worded({**answer, "now_us": now}) if _is_told(row[0])]
    return sorted(rows, key=lambda row: (row[0].position, row[0].own, -row[0].ago_s * row[0].own))


def _is_told(event: dlm.LockEvent) -> bool:
    """False for a recipe's bookkeeping. A private name is told, because only its node has the grants."""
    if event.of_name:
        return event.what == "private" or bool(event.holders)
    is_look = {event.mode, event.asked, event.before} <= {None, dlm.Mode.NL}
    is_write = event.what == "converted" and event.mode is event.before
    return not (is_look or is_write or event.what == "served")  # the grant of the permit follows


def _print_events(events: list[Worded], kind: str, nodes: Mapping[int, str]) -> None:
    rows = []
    for event, word in events:
        *first, remark = cells(event, word, nodes)
        registration = event.registration and f"id {as_word(event.registration)}"
        remarks = _permit(kind, event.name), registration, str(remark)
        rows.append((*first, ", ".join(filter(None, remarks))))
    print_table(COLUMNS, rows, spare=("FENCE", "POSITION"), wrap=("REMARK",))


def _permit(kind: str, lock: bytes) -> str:
    number = permit_number(lock) if kind in UNITS else None
    return "" if number is None else f"{UNITS[kind]} {number}"


def _held_at(locks: dlm.Client, name: bytes, position: int, as_json: bool, nodes: Mapping[int, str]) -> int:
    past = locks.held_at(name, position)
    recipes = {
        kind: {lock: locks.held_at(lock, position) for lock in parts if not lock.endswith(SUFFIXES[SEMAPHORE])}
        for kind, parts in _recipes(locks, name)
    }
    if as_json:
        others = [
            {
                "kind": kind,
                "name": name_text(name),
                "held": [{"lock": name_text(lock), **each.to_json()} for lock, each in parts.items()],
            }
            for kind, parts in recipes.items()
        ]
        print_json(held=past.to_json(), **({"recipes": others} if others else {}))
        return 0
    if past.state != "free" or not any(recipes.values()):
        _print_held(past, nodes)
    for kind, parts in recipes.items():
        for lock, each in parts.items():
            say(", ".join(filter(None, (title(kind, name), _permit(kind, lock)))) + ":")
            _print_held(each, nodes)
    return 0


def _print_held(past: dlm.HeldAt, nodes: Mapping[int, str]) -> None:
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


def cells(event: dlm.LockEvent, what: str, nodes: Mapping[int, str]) -> tuple[object, ...]:
    """Return the columns of one event, which is called ``what``."""
    mode = (
        event.asked if event.what in ("waiting", "refused", "cancelled", "served") else event.mode or event.before
    )
    when = f"{event.position}{'+' if event.own else ''}", f"{event.ago_s:.3f}s"
    who = nodes.get(event.node, event.node), event.pid, event.program or None
    return *when, what, *who, mode, event.fence, event._remark_with(nodes)
