"""Builds a table from the facts that one node has stored, after all nodes have lost theirs (``vsync.store``).

Such a table knows no locks, although programs may still hold some. So it waits for them, and is provisional,
exactly like an empty one (M9, M22). Treating it like a saved table would give two holders.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgpack

from dlm.table.grants.pins import set_pin
from dlm.table.grants.resource import Resource
from dlm.table.lockspace_options import Configured, Options
from dlm.table.lockspaces import Space
from dlm.table.messages import TAG
from dlm.table.names.directory import SHARED
from dlm.table.table import Table
from dlm.table.turn_budget import ITEM_COST

STORE = "facts"  #: the name of the store, and of its file
FACTS_ASIDE = 0x1700 | TAG  #: In the commit token: what this member has stored. It also knows the message COUNT.


def load_spaces(table: Table, rows: Mapping[bytes, bytes], configured: Configured) -> None:
    """Give a new table the stored lockspaces. What this node's file says about them wins."""
    for key in [key for key in rows if 0 not in key]:
        name, (*owner, options) = key.decode(), msgpack.unpackb(rows[key])
        space = table.spaces.by_name[name] = Space(name, *configured.owners.get(name, owner))
        table.spaces.set_options(space, Options(*options).changed(configured.changes(name)))


def load_names(table: Table, rows: Mapping[bytes, bytes]) -> Iterator[int]:
    """A job: give a new table the stored pins."""
    for key, row in rows.items():
        if 0 in key:
            _pin(table, key, *msgpack.unpackb(row))
            yield ITEM_COST


def _pin(table: Table, key: bytes, account: int, value: bytes) -> None:
    """A writer may have died with the table, so the value block is not valid (L7)."""
    resource = table.add(key, SHARED, 0).resource = Resource(table.context, key, value, valid=False)
    set_pin(resource, True, account, table.now)
    table.facts.put_name(resource)
