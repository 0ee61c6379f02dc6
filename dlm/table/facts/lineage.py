"""The lineage of the facts (``vsync.store.lineage``). They need their own, because they can be lost alone.

Like the doubt it is a pin, so every kind of copy has it, and nodes of 0.7.0 pass it on. A table that has never had
a loss has none.

1. A view that begins with a doubt begins a lineage.
2. A node keeps a copy of its file before a table of another lineage overwrites it, unless it was present when that
   lineage began from its own.
3. If a member has facts of a later lineage than the table, which an operator has accepted, the table is in doubt.
   That happens if the majority runs again after an override. Each side may have changes that the other lacks.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

import msgpack

from dlm.table.facts import DOUBT, LINEAGE
from dlm.table.grants.pins import set_pin
from dlm.table.grants.resource import Resource
from dlm.table.messages import TAG
from dlm.table.names.directory import SHARED
from vsync.helpers.shapes import COUNT, unpacked
from vsync.store.copies import OVERRIDDEN
from vsync.types.views import View
from vsync.wire.versions import RECORDS_LINEAGE, older_members

if TYPE_CHECKING:
    from dlm.table.state import TableState

ACCEPTED_ASIDE = 0x1800 | TAG  #: In the commit token: the last lineage that an operator has accepted, if any.


class Lineage(NamedTuple):
    """The value of the pin. Each field is the number of the ring that has begun a lineage, or 0 for the first."""

    ring: int = 0
    parent: int = 0
    accepted: int = 0  #: the last one that an operator had accepted when this one began


def lineage_of(rows: Mapping[bytes, bytes]) -> Lineage:
    """Return the lineage of these facts."""
    with contextlib.suppress(KeyError, ValueError):
        return Lineage(*unpacked(unpacked(rows[LINEAGE], (int, bytes))[1], (COUNT, COUNT, COUNT)))
    return Lineage()


def accepted_aside(*copies: Mapping[bytes, bytes]) -> dict[int, bytes]:
    """Return the announcement of a node with these copies of the facts."""
    accepted = max(map(_last_accepted, copies))
    return {ACCEPTED_ASIDE: accepted.to_bytes(8)} if accepted else {}


def has_diverged(own: Mapping[bytes, bytes], table: TableState) -> bool:
    """True if a node's own rows may have changes that the table has never seen (rule 2)."""
    ring, lineage = lineage_of(own).ring, lineage_of(table.facts.rows)
    return ring != lineage.ring and (ring, table.ring.seq) != (lineage.parent, lineage.ring)


def overtakes(table: TableState, view: View) -> bool:
    """True if this table replaces the result of a recovery (rule 3). A member of 0.7.0 would not agree."""
    return _announced(view) > lineage_of(table.facts.rows).ring and not older_members(view, RECORDS_LINEAGE)


def record_loss(table: TableState, view: View, doubt: str) -> str:
    """Apply rules 1 and 3 to a table that has entered a view, and return why that view begins with a doubt."""
    rows = table.facts.rows
    doubt = doubt or (OVERRIDDEN if overtakes(table, view) else "")
    if doubt and not older_members(view, RECORDS_LINEAGE):
        lineage = Lineage(view.id.seq, lineage_of(rows).ring, max(_last_accepted(rows), _announced(view)))
        _put(table, LINEAGE, msgpack.packb(lineage))
    if doubt and DOUBT not in rows:
        _put(table, DOUBT, doubt.encode())
    return doubt


def _last_accepted(rows: Mapping[bytes, bytes]) -> int:
    lineage = lineage_of(rows)
    return lineage.accepted if DOUBT in rows else lineage.ring


def _announced(view: View) -> int:
    """No lineage can have begun in this ring or a later one, so such a number is garbage."""
    said = [int.from_bytes(entry.announcements.get(ACCEPTED_ASIDE, b"")) for entry in view.entries.values()]
    return max((ring for ring in said if ring < view.id.seq), default=0)


def _put(table: TableState, key: bytes, value: bytes) -> None:
    entry = table.find(key) or table.add(key, SHARED, 0)
    resource = entry.resource = entry.resource or Resource(table.context, key)
    resource.value, resource.valid = value, False
    set_pin(resource, True, 0, table.now)
    table.vacant.pop(key, None)
    table.facts.name_changed(resource, table.applied)
