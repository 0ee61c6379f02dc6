"""What a node keeps on disk: enough never to use a ring id twice, and to know which lock state is out of date."""

from __future__ import annotations

import reprlib
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import msgpack

from vsync.formats.state_files import upgraded_record
from vsync.helpers.shapes import COUNT, PAIR, either, fits
from vsync.types.node_list import Moves, NodeList
from vsync.types.views import NO_RING, ClusterConfig, RingId, VoterSet, VoterSets
from vsync.wire.frames import MAX_RING_SEQ, pack

VERSION = 8
_PLACE = either(int, None)  #: of a node list
_VIEW = (PAIR, COUNT, [PAIR], bool, _PLACE)
_RECORD = (int, range(MAX_RING_SEQ), [_VIEW], PAIR, COUNT, [(PAIR, [PAIR])], _PLACE, [bytes], bool)


class PendingView(NamedTuple):
    """A view that would be primary and may have been installed. It is stored before the commit token leaves."""

    ring: RingId
    cluster_id: int
    voters: VoterSet
    certain: bool = True  #: the cluster exists; otherwise it begins with this view, or with a pending one before it
    node_list: NodeList | None = None  #: by which it was counted


@dataclass(frozen=True, slots=True)
class StateRecord:
    """The record of a node. A view that it names brings nodes and votes along."""

    ring_seq: int  #: of the last ring that the node committed to
    pending_views: tuple[PendingView, ...] = ()  #: the oldest first
    last_primary: RingId = NO_RING  #: the last primary view that the node installed
    cluster_id: int = 0  #: the cluster of that view
    #: nodes and votes of that view; if it may never have been installed, also of those before it
    voter_sets: VoterSets = ()
    node_list: NodeList | None = None
    new_list: bool = False  #: the list was changed in that view, and no view has been counted by it yet

    @property
    def cluster(self) -> int:
        """The cluster that this node certainly belongs to, even if it was never in a primary view; or 0."""
        return self.cluster_id or max((view.cluster_id for view in self.pending_views if view.certain), default=0)

    def tells_removal_of(self, node: int) -> bool:
        """True if the record is what other nodes have told: they went on without this one, which has no vote.

        ``last_primary`` and ``node_list`` are theirs then. The node was not in that view, so it has no voter sets.
        """
        return self.node_list is not None and not self.voter_sets and self.node_list.peer(node) is None

    @property
    def pending_lease(self) -> int:
        """The longest lease of the pending views, in µs: their members may have given it. 0: none is known."""
        node_lists = [view.node_list for view in self.pending_views if view.node_list is not None]
        return max((known.settings.timing.lease for known in node_lists if known.settings is not None), default=0)

    def moved(self, moves: Moves) -> StateRecord:
        """Return the record with other addresses in all its node lists. Nothing that votes depend on changes."""
        views = [v._replace(node_list=v.node_list and v.node_list.moved(moves)) for v in self.pending_views]
        return replace(self, node_list=self.node_list and self.node_list.moved(moves), pending_views=tuple(views))

    def encode(self) -> bytes:
        """Return the bytes to store. Each node list is in them once."""
        named = [self.node_list, *(view.node_list for view in self.pending_views)]
        node_lists = sorted({node_list.packed for node_list in named if node_list is not None})
        places = [None if node_list is None else node_lists.index(node_list.packed) for node_list in named]
        views = [(*view[:4], place) for view, place in zip(self.pending_views, places[1:], strict=True)]
        known = self.last_primary, self.cluster_id, self.voter_sets, places[0], node_lists, self.new_list
        return pack((VERSION, self.ring_seq, views, *known))

    @classmethod
    def decode(cls, stored: bytes) -> StateRecord:
        """Read the bytes that ``encode`` made. Raises ``ValueError`` for anything else."""
        try:
            row = upgraded_record(msgpack.unpackb(stored))
            version, seq, views, *last_primary, place, packed, new_list = row
            node_lists = {number: NodeList.unpack(each) for number, each in enumerate(packed)} | {None: None}
            made = tuple(
                PendingView(RingId(*ring), int(name), _pairs(votes), bool(certain), node_lists[at])
                for ring, name, votes, certain, at in views
            )
            ring, cluster_id, voter_sets = last_primary
            known = RingId(*ring), int(cluster_id), _voter_sets(voter_sets), node_lists[place]
            record = cls(seq, made, *known, bool(new_list))
        except Exception as error:
            raise ValueError(f"the stored ring record is unreadable: {error!r}") from error
        if version != VERSION or not fits(row, _RECORD):
            raise ValueError(f"the stored ring record has an unknown form: {reprlib.repr((version, seq))}")
        return record


def stored_lease(config: ClusterConfig, stored: bytes | None) -> int:
    """Return the lease that the cluster has agreed on by this record, or that of the configuration, in µs.

    Raises ``ValueError`` if the record cannot be read.
    """
    node_list = StateRecord.decode(stored).node_list if stored is not None else None
    settings = node_list.settings if node_list is not None else None
    return (settings or config).timing.lease


def _voter_sets(raw: Any) -> VoterSets:
    return tuple((RingId(*ring), _pairs(voters)) for ring, voters in raw)


def _pairs(raw: Any) -> VoterSet:
    return tuple((int(node), int(votes)) for node, votes in raw)
