"""What ``vsync recover`` shows before it asks: the sources, and the choice for each item."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Container, Iterator
from typing import Any

from vsync.backup.file import FACTS, STATES
from vsync.cluster.management.invited_hosts import time_text
from vsync.helpers.text_table import say, show_all
from vsync.recovery.plan import DELETED, INSTALL, INTACT, KEEP, UNDECIDED, Choice, Plan
from vsync.recovery.sources import DISKS, EXPORT, Source, StateCopy, stored_facts

SHOWN_FACTS = 20  #: ``--json`` has all

Report = dict[str, Any]

_WORDS = {KEEP: "keep", DELETED: "was deleted later", UNDECIDED: "UNDECIDED", INTACT: "not lost, unchanged"}
_ORDER = UNDECIDED, INSTALL, DELETED, KEEP, INTACT


def report_of(plan: Plan) -> Report:
    """Return the fields of ``--json``. Facts on which all sources agree with the disks are left out."""
    found = plan.found
    facts = [
        _fact(key, choice, plan.rows.get(key))
        for key, choice in plan.facts.items()
        if key in plan.rows or any(each.facts[key] != found.disks.facts.get(key) for each in choice.holders)
    ]
    return {
        "losses": found.losses,
        "sources": [_source(source) for source in (found.disks, *found.others)],
        "unread": list(dict.fromkeys(text for _, text in found.unread)),
        "states": [_state(name, choice) for name, choice in plan.states.items()],
        "facts": facts,
        "limits": plan.limits,
        "warnings": [*_warnings(facts, found.losses), *_missing_owners(plan)],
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
    copies = [_copy(each.label, each.states[name]) for each in choice.holders]
    return {"name": name, **_decision(choice), "copies": copies}


def _copy(label: str, copy: StateCopy) -> Report:
    access = dict(zip(("owner", "group", "permissions"), copy.access or (None,) * 3, strict=True))
    return {"source": label, "generation": copy.generation, "entries": copy.last_entry, **access}


def _warnings(facts: list[Report], lost_stores: Container[str]) -> Iterator[str]:
    """The table of the facts may be too long to show a counter that falls."""
    for row in facts:
        if row["kind"] != "counter" or row["action"] not in (KEEP, INSTALL):
            continue
        values = {each["source"]: each["value"] for each in row["copies"]}
        with contextlib.suppress(ValueError):  # a counter may have no value
            chosen, highest = int(row["value"] or values[DISKS]), max(values, key=lambda label: int(values[label]))
            if chosen < int(values[highest]):
                name = repr(row["name"]) + ("" if row["space"] == "default" else f" in {row['space']!r}")
                yield f"the counter {name} will be {chosen}, but is {values[highest]} in {highest}"
    if STATES in lost_stores:
        yield "a state that no source has will begin empty; name each backup or export with --from"
    if FACTS in lost_stores or any(map(_is_from_file, facts)):
        yield "counters may repeat numbers that no source has seen, unless you raise them with --set-counter"


def _is_from_file(row: Report) -> bool:
    """True for a counter that gets a value from a source. Programs may have counted further since."""
    values = [each["value"] for each in row["copies"]]
    return row["kind"] == "counter" and row["action"] == INSTALL and row["value"] in values


def _missing_owners(plan: Plan) -> Iterator[str]:
    for name, choice in plan.states.items():
        if choice.action == INSTALL and choice.source and choice.source.kind == EXPORT and not plan.access(name):
            yield f"no source has the owner of {name!r}, so it will be yours; change that with vsync states set"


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
        rows = [(row["name"], *_cells(copy), _word(row, copy)) for row in states for copy in row["copies"]]
        show_all(("STATE", "SOURCE", "GENERATION", "ENTRIES", "OWNER", "MODE", "CHOICE"), rows)
    if facts := sorted(report["facts"], key=lambda row: _ORDER.index(row["action"])):
        say("")
        _show_facts(facts)
    if limits := ", ".join(f"{key} = {value}" for key, value in report["limits"].items()):
        say(f"The limits of states rise to those of the files, where they are lower: {limits}.")
    for text in report["warnings"]:
        say(f"Warning: {text}.")


def _cells(copy: Report) -> tuple[object, ...]:
    is_known = copy["owner"] is not None
    access = (f"{copy['owner']}:{copy['group']}", f"{copy['permissions']:04o}") if is_known else (None, None)
    return copy["source"], copy["generation"], copy["entries"], *access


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
