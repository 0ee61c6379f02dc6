"""The nodes that this node sends to, and the newest node list that it has heard of.

They may include nodes that have no vote. Votes are counted by the stored node list alone
(``EngineState.node_list``), so a wrong peer costs time but never safety.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from vsync.ring.state_record import StateRecord
from vsync.types.node_list import NodeList, Peer, own_addresses
from vsync.types.views import Member, RingId
from vsync.wire.membership_frames import NodeListFrame


def names_successor(node_list: NodeList, own: Peer, stored: NodeList | None) -> bool:
    """True if the list has given this node's id to another machine since the ``stored`` one.

    ``vsync nodes add`` and ``replace`` give the id to whichever machine has the listed address. A join gives it to
    one particular host, and always changes the key store.
    """
    listed = node_list.peer(own.node)
    if listed is None or stored is None:
        return False
    is_added_again = own.node in stored.removed_ids
    if is_added_again or stored.added_in(own.node) == node_list.added_in(own.node):
        return False
    knows_replacement = stored.peer(own.node) is None
    host_may_have_joined = node_list.is_managed and (knows_replacement or node_list.key_store != stored.key_store)
    return host_may_have_joined or own.addresses[0] not in listed.addresses


class Peers:
    """Decides to which nodes this one sends. ``node_lists`` sends what follows from that."""

    __slots__ = ("admitted_in", "file", "is_replaced", "is_silent", "known", "newest_frame", "own", "sent_at")

    newest_frame: NodeListFrame  #: the newest list, and the primary view that it goes with
    #: Another machine has this node's id. ``newest`` then lacks that id, as after a removal, and is never sent.
    is_replaced: bool

    def __init__(self, own: Peer, configured: tuple[Peer, ...], record: StateRecord, admitted_in: int = 0) -> None:
        self.admitted_in = admitted_in  #: see ``ClusterConfig``
        self.own = own  #: this node, as its configuration file has it
        self.file = NodeList.of_file(configured)  #: the whole list of the file
        self.known = configured  #: the nodes to send to, and this one
        self.is_silent = False  #: the transport has no peers, as a replaced machine would speak for its successor
        self.sent_at: dict[int, int] = {}  #: by node: when it was last sent the newest list
        self.forget(record)

    @property
    def newest(self) -> NodeList:
        """The newest list that this node has heard of."""
        return NodeList.unpack(self.newest_frame.node_list)

    @property
    def linked(self) -> tuple[Peer, ...]:
        """The nodes that the transport is to know."""
        return tuple(peer for peer in self.known if peer.node == self.own.node or not self.is_silent)

    @property
    def is_removed(self) -> bool:
        """True if the newest list is without this node."""
        newest = self.newest
        return newest.version > 0 and newest.peer(self.own.node) is None

    def learn(self, node_list: NodeList, last_primary: RingId, cluster_id: int, record: StateRecord) -> bool:
        """There is this list, which goes with ``last_primary``. True if no newer one was known."""
        age, known = (last_primary, node_list.version), (self.newest_frame.last_primary, self.newest.version)
        added = node_list.added_in(self.own.node) or 0
        is_admission_void = record.node_list is None and 0 < self.admitted_in < added
        has_successor = is_admission_void or names_successor(node_list, self.own, record.node_list)
        is_replaced = len(node_list.peers) > 1 and has_successor
        has_taken_listed_address = self.is_replaced and not is_replaced
        if age < known or (age == known and not has_taken_listed_address):
            return False
        self.is_replaced = is_replaced
        seen_here = node_list.without(self.own.node) if is_replaced else node_list
        self.newest_frame = NodeListFrame(cluster_id, last_primary, seen_here.packed)
        return True

    def forget(self, record: StateRecord) -> None:
        """Take the stored list for the newest; that of the configuration file, if none is stored."""
        packed = (record.node_list or self.file).packed
        self.newest_frame = NodeListFrame(record.cluster_id, record.last_primary, packed)
        self.is_replaced = record.tells_removal_of(self.own.node) and self.own.node not in self.newest.removed_ids

    def added_again_in(self, record: StateRecord) -> int:
        """Return the version in which a managed cluster has brought this disk back, or 0.

        The node introduces itself with that version. Otherwise the members would take it for a replaced machine.
        """
        newest, stored, me = self.newest, record.node_list, self.own.node
        if stored is None or not newest.is_managed or stored.added_in(me) == newest.added_in(me):
            return 0
        return newest.added_in(me) or 0

    def update(self, voting: NodeList) -> bool:
        """Choose the nodes to send to. True if they have changed.

        Every node that has a vote is among them, whatever the newest list says. One of them may be the only one to
        know of a change, even of its own removal, and has to bring it to the others.
        """
        me = self.own.node
        peers = {peer.node: peer for peer in (*voting.peers, *self.newest.peers)}
        listed = peers.get(me) or replace(self.own, votes=0)
        own = self.own.addresses[:1] if voting.is_managed else self.own.addresses  # no file corrects a link there
        peers[me] = replace(listed, addresses=own_addresses(own, listed.addresses))
        before = self.known, self.is_silent
        self.known = tuple(peers[node] for node in sorted(peers))
        self.is_silent = self.is_replaced
        return (self.known, self.is_silent) != before

    def removed(self, members: Iterable[Member]) -> set[Member]:
        """Return the members that the newest list does not name, as others refuse them.

        If it does not name this node, these are all others.
        """
        if self.is_removed:
            return {member for member in members if member.node != self.own.node}
        known = self.newest.nodes
        return {member for member in members if member.node not in known}
