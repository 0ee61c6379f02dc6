"""Answers to people's questions about the past of a name (``dlm.table.names.history``)."""

from __future__ import annotations

from typing import Any

from dlm.protocol.labels import program_in
from dlm.protocol.modes import NONE
from dlm.table.names.history import PLACEMENTS, Event, Held, Past, _holders, _people, plain
from dlm.table.state import TableState


def held_at(table: TableState, key: bytes, position: int) -> Past:
    """Return who held ``key`` after the event at ``position``. Raise ``ValueError`` if that is not known; the text
    says which positions are.
    """
    history = table.history
    if not history.since <= position <= table.applied:
        raise ValueError(f"this node's history covers positions {history.since} to {table.applied}")
    entry = table.find(key)
    past = Past("free", 0, {})
    if entry is not None:
        holders = None if entry.resource is None else _holders(entry.resource)
        past = Past(PLACEMENTS[entry.placement], entry.owner, holders)
    for event in reversed(history.events(key)):
        if event.row[0] <= position:
            break
        past = _before(past, event)
    if past == ("private", table.me, past.holders) and position < history.own_since:
        past = past._replace(holders=None)
    return past


def _before(past: Past, event: Event) -> Past:
    """Return the state before the event."""
    _, _, what, who, _, _, _, mode, fence, pid, program, code = event.row
    if what == "shared":
        return Past("handover", who[0], None) if who[0] else Past("free", 0, {})
    if what == "handover":
        return Past("private", who[0], event.holders)
    if what == "private":
        return Past("shared" if event.holders else "free", 0, event.holders)
    if what == "free":
        return Past(code, who[0], event.holders)
    if past.holders is None or what in ("broken", "expired"):
        return past
    holders = dict(past.holders)
    if mode == NONE:
        holders.pop(who, None)
    else:
        holders[who] = Held(mode, fence, pid, program_in(program))
    return past._replace(holders=holders)


def recent(table: TableState, key: bytes, upto: int, limit: int) -> dict[str, Any]:
    """Return the last ``limit`` events of a name up to a position, msgpack-able."""
    known = table.history.events(key)
    events, suspensions = [event for event in known if event.row[0] <= upto], _suspensions(table, key, known)
    rows = [
        {**plain(event), "suspended": True} if index in suspensions else plain(event)
        for index, event in enumerate(events)
        if index >= len(events) - limit
    ]
    return {
        "position": table.applied,
        "since": table.history.since,
        "own_since": table.history.own_since,
        "now_us": table.now,
        "events": rows,
    }


def _suspensions(table: TableState, key: bytes, events: list[Event]) -> set[int]:
    """Return the indexes of the events that ended a lock which has been resumed since, or can still be.

    Such a lock had only a ticket, so its parking is recorded like the end of an ordinary lock (M26).
    """
    entry, found = table.peek(key), set()
    fences = {lock.fence for lock in table.waits.overdue.suspended(entry.resource if entry else None)}
    for index in reversed(range(len(events))):
        _, _, what, _, _, _, fence, _, fence_before, *_ = events[index].row
        if what == "resumed":
            fences.add(fence)
        elif what in ("lost", "released") and fence_before in fences:
            found.add(index)
    return found


def past(table: TableState, key: bytes, position: int) -> dict[str, Any]:
    """Return ``held_at``, msgpack-able."""
    found = held_at(table, key, position)
    return {
        "position": position,
        "state": found.placement,
        "owner": found.owner or None,
        "holders": None if found.holders is None else list(_people(found.holders)),
    }
