"""Who has the newest copy of a replicated state. Every node notes that, whether it has members or not.

Members alone cannot know it: they may run on few nodes, and a primary view of nodes may lack all that have the
newest copy. But successive primary views share a node. So the nodes keep a *record* for each such group:

* Its *epoch*. After each change of the ring the members *claim* to go on, and name the epoch of their copy. The
  first claim with the newest epoch begins the next one. Writes count only within an epoch and its ring.
* Its *keepers*: the replicas that have had a copy, or have been in the group with one. A record ends with its last
  keeper, and the next claim begins an empty state. A keeper at an absent node has not ended.

All nodes of a ring have equal records. At a merge those count that come from the newest primary ring. Records are
in memory only. If all nodes that knew the last primary ring have restarted, any epoch may have begun there.

``docs/design/replication.md`` has the reasons.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from vsync.quorum.policy import newest_primary
from vsync.services.groups.group import Key
from vsync.types import NO_RING, RingId, View

__all__ = ["NO_EPOCH", "Epoch", "Epochs", "Knowledge"]

VOIDS = 16  #: void rings that are remembered; a forgotten one looks like a ring in which anything may have happened


class Epoch(NamedTuple):
    """The place of an accepted claim. Position 0 stands for any claim that may have been accepted in that ring."""

    seq: int
    rep: int
    position: int

    @property
    def ring(self) -> RingId:
        return RingId(self.seq, self.rep)


NO_EPOCH = Epoch(0, 0, 0)


class Knowledge(NamedTuple):
    """How far the records of a node go."""

    as_of: RingId = NO_RING  #: the last primary ring that they include
    unknown: RingId = NO_RING  #: the last primary ring of which no node could tell
    unheard: frozenset[int] = frozenset()  #: nodes that were absent since then, and may have keepers of any group
    #: Primary rings that ended before their merge did, so that no claim came: each with the primary ring before it.
    voids: tuple[tuple[RingId, RingId], ...] = ()


@dataclass(slots=True)
class _Record:
    epoch: Epoch
    keepers: set[Key] = field(default_factory=set)  #: at the nodes of this ring
    absent: set[int] = field(default_factory=set)  #: other nodes that may have some


class Epochs:
    """The records of all groups, as of the last message that has left a merge."""

    def __init__(self) -> None:
        self.knowledge = Knowledge()
        self.records: dict[str, _Record] = {}
        self._waiting: dict[str, set[Key]] = {}  #: by group: replicas that have met no keeper yet

    # -- within a ring

    def joined(self, group: str, who: Key) -> None:
        """A replica has joined, or has made a claim."""
        if (record := self.records.get(group)) and record.keepers:
            record.keepers.add(who)
        else:
            self._waiting.setdefault(group, set()).add(who)

    def claim(self, group: str, who: Key, held: Epoch, force: bool, place: Epoch) -> tuple[bool, Epoch]:
        """Judge a claim in a primary ring. Return whether it is accepted, and the newest epoch after it.

        ``held``: the epoch of the member's copy. With ``force`` it is the newest one, which the member gives up.
        """
        record = self.records.get(group)
        if record is None:
            record = _Record(Epoch(*self.knowledge.unknown, 0), absent=set(self.knowledge.unheard))
            record.epoch = record.epoch if record.absent else NO_EPOCH
        newest = record.epoch
        accepted = held == newest if force else newest.ring <= held.ring and newest.ring < place.ring
        self.joined(group, who)
        if accepted:
            self.records[group], record.epoch = record, place
            record.keepers |= self._waiting.pop(group, set())
            if force:
                record.absent.clear()
        return accepted, record.epoch

    def ended(self, who: Key, groups: Iterable[str]) -> None:
        """A process has left these groups."""
        for group in groups if self.records or self._waiting else ():
            if waiting := self._waiting.pop(group, set()) - {who}:
                self._waiting[group] = waiting
            if record := self.records.get(group):
                record.keepers.discard(who)
                if not record.keepers and not record.absent:
                    del self.records[group]

    def node_ends(self, node: int) -> None:
        """A node stops in order, and its processes with it."""
        for record in self.records.values():
            record.keepers = {key for key in record.keepers if key[0] != node}
        self._tidy()

    def has_keepers(self, node: int) -> bool:
        """True if a process of this node is a keeper of any group."""
        return any(key[0] == node for record in self.records.values() for key in record.keepers)

    # -- from one ring to the next

    def keep_only(self, nodes: Container[int]) -> None:
        """The other nodes are out of sight. Those who wait make a claim in the next ring."""
        self._waiting.clear()
        for record in self.records.values():
            record.absent |= {node for node, _ in record.keepers if node not in nodes}
            record.keepers = {key for key in record.keepers if key[0] in nodes}

    def rows(self, me: int) -> list[tuple[Any, ...]]:
        """Return the records for a merge: group, epoch, the nodes that may have keepers, and this node's keepers.
        """
        return [
            (
                group, record.epoch, sorted(record.absent.union(node for node, _ in record.keepers)),
                sorted(session for node, session in record.keepers if node == me),
            )
            for group, record in sorted(self.records.items())
        ]  # fmt: skip

    def merge(self, said: Mapping[int, tuple[Knowledge, Sequence[Any]]], nodes: Iterable[int]) -> None:
        """Take the records that follow from what the nodes of a ring have ``said``."""
        as_of = max((knowledge.as_of for knowledge, _ in said.values()), default=NO_RING)
        sources = [pair for pair in said.values() if pair[0].as_of == as_of]
        unknown, here = max((knowledge.unknown for knowledge, _ in sources), default=NO_RING), set(nodes)
        unheard = frozenset[int]().union(*(knowledge.unheard for knowledge, _ in sources)) - here
        voids = sorted({void for knowledge, _ in said.values() for void in knowledge.voids})
        self.knowledge, self.records = Knowledge(as_of, unknown, unheard, tuple(voids[-VOIDS:])), {}
        for group, epoch, keeping, _ in (row for _, rows in sources for row in rows):
            record = self.records.setdefault(group, _Record(NO_EPOCH))
            record.epoch = max(record.epoch, Epoch(*epoch))
            record.absent |= set(keeping) - here
        known = set(self.records)
        for node, (_, rows) in said.items():
            for group, epoch, keeping, sessions in (row for row in rows if row[3]):
                record = self.records.setdefault(group, _Record(Epoch(*unknown, 0), absent=set(unheard)))
                record.keepers.update((node, session) for session in sessions)
                if group not in known:
                    record.epoch = max(record.epoch, Epoch(*epoch))
                    record.absent |= set(keeping) - here
        self._tidy()

    def abandon(self, view: View) -> None:
        """This ring has ended before its merge did."""
        if view.primary and view.quorum.chained:
            voids = (*self.knowledge.voids, (view.id, newest_primary(view.entries.values())))
            self.knowledge = self.knowledge._replace(voids=voids[-VOIDS:])

    def enter_primary(self, view: View, configured: Iterable[int]) -> None:
        """All nodes of this primary ring have equal records: look whether a primary ring is missing in them."""
        as_of, unknown, unheard, voids = self.knowledge
        last, elsewhere = newest_primary(view.entries.values()), set(configured) - set(view.nodes)
        for void, before in reversed(voids):
            last = before if last == void else last
        if not view.quorum.chained:  # all nodes are here, or an operator says that the others are off
            last, elsewhere = view.id, set()
        if last > as_of:
            unknown, unheard = last, frozenset(elsewhere)
        for record in self.records.values():
            record.absent &= elsewhere
            if last > as_of:
                record.epoch, record.absent = max(record.epoch, Epoch(*last, 0)), set(elsewhere)
        self.knowledge = Knowledge(view.id, unknown, unheard & elsewhere)
        self._tidy()

    def _tidy(self) -> None:
        self.records = {group: record for group, record in self.records.items() if record.keepers or record.absent}
