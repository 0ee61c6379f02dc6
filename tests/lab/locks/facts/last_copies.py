"""Knows every copy of the facts on every disk, including the files that were set aside.

FACT-KEPT  No node overwrites or deletes the last copy of an addition of which a program has been told.

Each addition is one bit of its counter, so the rows alone show what a copy has. Lineages are not consulted.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

import msgpack

from dlm.monitoring.stored_facts import key_for
from dlm.table.copies.stored_facts import STORE
from tests.lab.locks.facts.histories import Sum
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.store.copies import Copy
from vsync.testing.evs_views import Violation

Rows = Mapping[bytes, bytes]


class LastCopies:
    """``sums`` are the histories of the counters, by name."""

    def __init__(self, cluster: SimCluster, sums: Mapping[str, Sum]) -> None:
        self._cluster, self._sums = cluster, sums
        self._previous: dict[SimNode, Rows] = {}

    def note(self, node: SimNode) -> Rows:
        """Remember what this disk has now, and return what it had before."""
        before = self._previous.get(node, {})
        self._previous[node] = dict(node.copies.get(STORE, Copy()).rows)
        return before

    def check(self, what: str, gone: Rows) -> None:
        """A node has overwritten or deleted these rows. Raises ``Violation``."""
        for name, history in self._sums.items():
            key = key_for("counter", name)
            if name.endswith("x") or not (lost := _value(gone, key)):  # programs delete or replace those with x
                continue
            for rows in self._copies():
                lost &= ~_value(rows, key)
            for amount, change in history.additions.items() if lost else ():
                if amount & lost and change.known < math.inf:
                    raise Violation("FACT-KEPT", f"{what} the last copy of the addition {change} to {name}")

    def _copies(self) -> Iterator[Rows]:
        for node in self._cluster.nodes.values():
            yield node.copies.get(STORE, Copy()).rows
            yield from (file.copy.rows for file in node.set_aside if file.store == STORE)


def _value(rows: Rows, key: bytes) -> int:
    return int(msgpack.unpackb(rows[key])[1] or 0) if key in rows else 0
