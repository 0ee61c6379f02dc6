"""Knows every copy of the states on every disk, including the files that were set aside.

STATE-KEPT  No node deletes the last copy of a confirmed write, or overwrites it with a copy of another lineage.

A write counts as confirmed once most disks have it under stamps of one view. Within a lineage, the ledger judges.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.services.states.catalog import GLOBAL, STATE, Catalog
from vsync.services.states.messages import Place
from vsync.store.copies import Copy, Stamp
from vsync.testing.evs_views import Violation

Generation = tuple[str, Place]  #: with the name of its state


class _Content(NamedTuple):
    lineage: int
    indexes: dict[Generation, int]  #: of the last entry


class LastCopies:
    """``must_survive`` is false for a name that somebody has deleted, or that no guarantee covers."""

    def __init__(self, cluster: SimCluster, must_survive: Callable[[str], bool]) -> None:
        self._cluster, self._must_survive = cluster, must_survive
        self._contents: dict[Stamp | None, _Content] = {None: _Content(0, {})}
        self._previous: dict[SimNode, _Content] = {}
        self._confirmed: dict[Generation, int] = {}
        self._origins: dict[Generation, tuple[int, int]] = {}  # its lineage, and its lowest index on any disk

    def started(self, node: SimNode) -> None:
        """Faults may have changed this disk."""
        self._previous[node] = self._content(node.copies.get("states", Copy()))

    def written(self, node: SimNode) -> None:
        """This disk has synced a write. Raises ``Violation``."""
        copy, previous = node.copies["states"], self._previous[node]
        content = self._previous[node] = self._content(copy)
        self._count(copy.stamp)
        if content.lineage != previous.lineage:
            self._check(f"node {node.id} overwrites", previous)

    def deleted(self, node: SimNode, copy: Copy) -> None:
        """This node has deleted a file that it had set aside. Raises ``Violation``."""
        self._check(f"node {node.id} deletes", self._content(copy))

    def _content(self, copy: Copy) -> _Content:
        if copy.stamp not in self._contents:
            catalog = Catalog({key: row for key, row in copy.rows.items() if key[:1] in (GLOBAL, STATE)})
            indexes = {(name, each.generation): each.index for name, each in catalog.states.items() if each.exists}
            self._contents[copy.stamp] = _Content(catalog.whole_since, indexes)
            for generation, index in indexes.items():
                origin = catalog.whole_since, index
                self._origins[generation] = min(self._origins.get(generation, origin), origin)
        return self._contents[copy.stamp]

    def _count(self, stamp: Stamp | None) -> None:
        if stamp is None or (node_list := self._cluster.checkers.quorum.node_list) is None:
            return
        nodes, votes = self._cluster.nodes.values(), node_list.votes
        stamps = {node.id: node.copies.get("states", Copy()).stamp for node in nodes}
        ahead = [node for node, each in stamps.items() if each and each.view == stamp.view and each >= stamp]
        if 2 * sum(votes.get(node, 0) for node in ahead) > sum(votes.values()):
            for generation, index in self._contents[stamp].indexes.items():
                self._confirmed[generation] = max(self._confirmed.get(generation, 0), index)

    def _check(self, what: str, gone: _Content) -> None:
        nodes = self._cluster.nodes.values()
        copies = [node.copies.get("states", Copy()) for node in nodes]
        copies += [file.copy for node in nodes for file in node.set_aside if file.store == "states"]
        contents = list(map(self._content, copies))
        for (name, place), index in gone.indexes.items():
            needed = min(index, self._confirmed.get((name, place), 0))
            is_held = any(each.indexes.get((name, place), 0) >= needed for each in contents)
            is_continued = any(
                other == name and later > place and (first >= needed or lineage == gone.lineage)
                for (other, later), (lineage, first) in self._origins.items()
            )
            if not is_held and not is_continued and self._must_survive(name):
                raise Violation("STATE-KEPT", f"{what} the last copy of entry {needed} of {name} in {place}")
