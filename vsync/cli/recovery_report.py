"""What ``vsync recover`` shows before it asks: the sources, and the choice for each item."""

from __future__ import annotations

from collections import Counter
from typing import Any

from vsync.cluster.management.invited_hosts import time_text
from vsync.helpers.text_table import say, show_all
from vsync.recovery.plan import DELETED, INSTALL, INTACT, KEEP, UNDECIDED, Choice, Plan
from vsync.recovery.sources import Source, stored_facts

SHOWN_FACTS = 20  #: ``--json`` has all

Report = dict[str, Any]

_WORDS = {KEEP: "keep", DELETED: "was deleted later", UNDECIDED: "UNDECIDED", INTACT: "not lost, unchanged"}
_ORDER = UNDECIDED, INSTALL, DELETED, KEEP, INTACT


def report_of(plan: Plan) -> Report:
    """Return the fields of ``--json``. Facts on which all sources agree with the disks are left out."""
    found = plan.found
    return {
        "losses": found.losses,
        "sources": [_source(source) for source in (found.disks, *found.others)],
        "unread": [text for _, text in found.unread],
        "states": [_state(name, choice) for name, choice in plan.states.items()],
        "facts": [
            _fact(key, choice, plan.rows.get(key))
            for key, choice in plan.facts.items()
            if key in plan.rows or any(each.facts[key] != found.disks.facts.get(key) for each in choice.holders)
        ],
    }


def _source(source: Source) -> Report:
    return {
        "source": source.label,
        "kind": source.kind,
        "cluster": source.cluster or None,
        "written": None if source.made is None else time_text(source.made),
        "states": len(source.states),
        "facts": len(source.facts),
        "notes": source.notes,
    }


def _decision(choice: Choice) -> Report:
    return {"action": choice.action, "source": choice.source.label if choice.source else None}


def _state(name: str, choice: Choice) -> Report:
    copies = [
        {"source": each.label, "generation": each.states[name].generation, "entries": each.states[name].index}
        for each in choice.holders
    ]
    return {"name": name, **_decision(choice), "copies": copies}


def _fact(key: bytes, choice: Choice, row: bytes | None) -> Report:
    describe = stored_facts().describe
    items = {source.label: next(describe({key: source.facts[key]})) for source in choice.holders}
    new = None if row is None else next(describe({key: row}))
    item = new or next(iter(items.values()))
    copies = [{"source": label, "value": each.value, "owner": each.owner} for label, each in items.items()]
    named = {"kind": item.kind, "space": item.space, "name": item.name}
    return {**named, **_decision(choice), "value": new.value if new else None, "copies": copies}


def show_report(report: Report) -> None:
    """Print it for people."""
    for text in report["losses"].values():
        say(f"Loss: {text}.")
    columns = "source", "kind", "cluster", "written", "states", "facts"
    show_all([each.upper() for each in columns], [[row[each] for each in columns] for row in report["sources"]])
    for row in report["sources"]:
        for note in row["notes"]:
            say(f"{row['source']}: {note}.")
    for text in report["unread"]:
        say(f"Not read: {text}.")
    if states := report["states"]:
        say("")
        rows = [(row["name"], *copy.values(), _word(row, copy)) for row in states for copy in row["copies"]]
        show_all(("STATE", "SOURCE", "GENERATION", "ENTRIES", "CHOICE"), rows)
    if facts := sorted(report["facts"], key=lambda row: _ORDER.index(row["action"])):
        say("")
        _show_facts(facts)


def _show_facts(facts: list[Report]) -> None:
    rows = []
    for row in facts[:SHOWN_FACTS]:
        given = [{"source": None, "owner": None, "value": row["value"]}] * (
            row["action"] == INSTALL and not row["source"]
        )
        for copy in (*row["copies"], *given):
            name = row["name"] if row["space"] in ("default", row["name"]) else f"{row['name']} in {row['space']}"
            rows.append((f"{row['kind']} {name}", copy["source"], copy["owner"], copy["value"], _word(row, copy)))
    show_all(("FACT", "SOURCE", "OWNER", "VALUE", "CHOICE"), rows)
    counts = ", ".join(f"{action}: {number}" for action, number in Counter(row["action"] for row in facts).items())
    more = "; --json lists all" if len(facts) > SHOWN_FACTS else ""
    say(f"Facts that differ from the disks: {len(facts)} ({counts}){more}.")


def _word(row: Report, copy: Report) -> str:
    if row["action"] in (KEEP, INSTALL) and copy["source"] != row["source"]:
        return ""
    return _WORDS.get(row["action"], "install")
