"""The nouns that every layer shares: members, ring ids, views and positions.

The ring gives each node one sequence of messages and views. Every change of the members appears in it twice::

    regular view A, messages of A, transitional view, remaining messages of A, regular view B, messages of B, ...

================ ===================================================================================================
``Member``       one run of one node, identified by the node's id and its *incarnation*
``RingId``       names a ring and its view: a ring number, and the *representative*, the member with the lowest id
``View``         the members of a ring, their entries, and the quorum result
``Entry``        what one member wrote into the *commit token*, which circulates before the view is installed
``QuorumResult`` whether the view is *primary*, so that its members may act for the cluster
``position``     names one message inside one ring: ``packet_seq << 16 | index_in_packet``
================ ===================================================================================================

Invariants
----------
1. Positions grow along the agreed order of their ring, and a position names the same message at every member.
2. Members that move from one view to the next together have delivered the same messages in between. This is
   *virtual synchrony*. The transitional view lists these members.
3. All members of a view have the same entries. Whatever they compute from the entries alone is therefore agreed
   without a further message, such as the quorum result, or whose copy of a service's state continues.
4. A restarted node is a different member, because it has lost its memory. If it leaves and returns between two
   views, the new view shows both events. Frames of an earlier process never affect a later one.

Ring numbers
------------
A node stores a ring's number before it commits to that ring, so it never uses the number again. A node without
stored state starts at the number of seconds since 2024, so that a replaced disk causes no repetition either. Ring
numbers have 31 bits, because fencing tokens contain them. When an operator vouches for absent nodes, the ring skips
3600 numbers. A larger margin would keep the numbers ahead of the clock for longer, which matters because a cluster
that loses all disks relies on the clock. Sequence numbers of packets have 64 bits, and do not wrap.

Time
----
In all pure layers, time is an ``int`` of **microseconds** on the caller's boot-time clock, and an argument called
``now``. No pure module reads a clock, so a whole cluster can run under a virtual one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, NamedTuple

from vsync.types.node_list import NodeList, Peer
from vsync.types.settings import DEFAULT_ANSWER, POLICIES, QuorumConfig, Settings
from vsync.types.status.problem import Problem
from vsync.types.timing import Timing

__all__ = [
    "INDEX_BITS", "MAX_MESSAGE", "MAX_PAYLOAD", "NO_RING", "POLICIES", "REPLICA_DATA", "ClusterConfig",
    "Entry", "Member", "Peer", "QuorumConfig", "QuorumResult", "RingId", "Timing", "View", "VoterSet", "VoterSets",
    "position",
]  # fmt: skip

MAX_MESSAGE = 1 << 20  #: bytes; the largest message of a program
MAX_PAYLOAD = MAX_MESSAGE + (1 << 14)  #: the largest that ``submit`` accepts: with what a service adds to it
REPLICA_DATA = b"vsync replica 1"  #: the data of a replica whose library is too old, and is refused
MEMBER_DATA = b"vsync replica 2"  #: how the data of a member of a stored state begins
LAZY_DATA = b"\xa4lazy"  #: how it ends if the member takes lazy views: the text ``lazy`` in msgpack
INDEX_BITS = 16  #: so a packet holds at most 65,536 messages


class Member(NamedTuple):
    """One incarnation of one node. A restarted node is another member."""

    node: int
    incarnation: int

    def __str__(self) -> str:
        return f"{self.node}"


class RingId(NamedTuple):
    """Totem's ring identifier. Ordered by sequence, then by representative; always compared in full."""

    seq: int
    rep: int

    def __str__(self) -> str:
        return f"{self.rep}.{self.seq:x}"


NO_RING = RingId(0, 0)


def is_member_data(data: bytes | None) -> bool:
    """True if a member of a group with this data is a member of the stored state of that name."""
    return data is not None and data.startswith(MEMBER_DATA)


def position(packet_seq: int, index: int) -> int:
    """Return the place of a message in the agreed order of its ring."""
    return packet_seq << INDEX_BITS | index


@dataclass(frozen=True, slots=True)
class ClusterConfig:
    """The configuration of a cluster, as one of its nodes sees it."""

    cluster: str  #: The name of the cluster.
    node: int  #: The ID of this node.
    peers: tuple[Peer, ...]  #: All configured nodes, including this one.
    timing: Timing = field(default_factory=Timing)  #: The timers of the ring.
    #: How many messages may wait for the token before sending raises :exc:`~vsync.Backpressure`.
    send_queue: int = 4096
    packet_bytes: int = 60_000  #: The maximum payload of a packet. Larger messages are fragmented.
    #: The maximum number of packets per token visit that are sent after the token instead of before it.
    accelerated: int = 8
    quorum: QuorumConfig = field(default_factory=QuorumConfig)  #: The quorum policy and its options.
    history: int = 10_000  #: How many past events a service retains for history queries.
    #: Each service's table from the configuration file, keyed by service name. The service validates the values.
    sections: Mapping[str, Mapping[str, Any]] = field(default_factory=dict, hash=False, repr=False)
    uid: int = 0  #: The ID of the user that runs the node. Like root, this user may administer the node.
    _former_lease: int = 0  #: µs: a longer lease of a former incarnation, whose locks may still be valid
    _former_keep: int = 0  #: µs: the longest keep time that a lock from before this start may have
    #: ``peers`` is from the key store, so it changes without an edit of ``sections``
    _stored_peers: bool = field(default=False, repr=False)
    answer: str = field(default=DEFAULT_ANSWER, repr=False)  #: The value of the setting ``locks.answer``.
    #: How many waiting messages a node sends when the token arrives. At most ``1 << INDEX_BITS``.
    _messages_per_visit: int = field(default=512, repr=False)
    #: ``NodeList.added_in`` of this node according to its key store. It is known before the first primary view.
    _admitted_in: int = field(default=0, repr=False)
    #: Those of ``timing.keep_ms`` and ``locks.answer`` that the configuration file omits; ``None`` without a file.
    unset: frozenset[str] | None = field(default=None, repr=False)

    def __repr__(self) -> str:
        shown = (f"{f.name.removeprefix('_')}={getattr(self, f.name)!r}" for f in fields(self) if f.repr)
        return f"ClusterConfig({', '.join(shown)})"

    @property
    def _settings(self) -> Settings:
        """The settings that must be identical on all nodes, namely ``timing``, ``quorum`` and ``answer``."""
        return Settings(self.timing, self.quorum, self.answer)

    def _with_settings(self, settings: Settings) -> ClusterConfig:
        """Return a copy of this configuration that uses the given cluster-wide ``settings``."""
        return replace(self, timing=settings.timing, quorum=settings.quorum, answer=settings.answer)

    def peer(self, node: int) -> Peer | None:
        """Return the configured node whose ID is ``node``, or ``None`` if there is no such node."""
        return next((p for p in self.peers if p.node == node), None)

    def name(self, node: int) -> str:
        """Return the name of the node whose ID is ``node``, or the ID as a string if there is no such node."""
        peer = self.peer(node)
        return peer.name if peer else str(node)


VoterSet = tuple[tuple[int, int], ...]  #: nodes and votes of a primary view
VoterSets = tuple[tuple[RingId, VoterSet], ...]  #: of several, the newest first


@dataclass(frozen=True, slots=True)
class Entry:
    """What one member wrote into the commit token. All members have it with the view, so all compute the same from
    it.

    ``old_ring`` is the ring that the member comes from (``NO_RING`` after a fresh start). ``announcements`` has
    what its services announced: by a service's tag what ``announce()`` returned, and the pairs of ``asides()``.
    """

    member: Member
    old_ring: RingId
    votes: int
    announcements: Mapping[int, bytes]
    expected_votes: int = 0  #: sum of the votes of all nodes in the member's configuration
    last_primary: RingId = NO_RING  #: the last primary view that the member installed, in any incarnation
    cluster_id: int = 0  #: of the cluster that this view belongs to
    #: The votes of the last primary view. If it is unknown whether that view was ever installed, also those of the
    #: views before it, back to the last one that certainly was.
    voter_sets: VoterSets = ()
    nodes: int = 0  #: how many nodes the member has configured
    first: int = 0  #: the lowest of them that has a vote
    policy: int = 0  #: its policy (``quorum.PolicyFlags``)
    flags: int = 0  #: ``quorum.MemberFlags``
    #: Digests of node lists, each with the primary view that it belongs to: the one that the member has stored with
    #: its last primary view, or has from its file; and before it those of views that a former incarnation may have
    #: reached, the newest first.
    names: tuple[tuple[RingId, bytes], ...] = ()
    pending: int = 0  #: 1: the node list was changed in its last primary view, and no view was counted by it yet
    #: The node list by which this view is counted. ``votes``, ``expected_votes``, ``nodes`` and ``first`` are then
    #: taken from it, not from the member (``vsync.quorum.counted_node_list``).
    node_list: NodeList | None = None
    also: tuple[NodeList, ...] = ()  #: others that may count: the view must be primary by each of them, too
    differs: str = ""  #: how the members' files differ, if no node list has been agreed yet


@dataclass(frozen=True, slots=True)
class QuorumResult:
    """Whether a view is primary, with how many of which votes, and why, in words for people."""

    primary: bool
    votes: int = 0
    expected: int = 0
    why: str = ""
    #: False if all nodes are there, but most have lost what they had stored. No other part of the cluster can act
    #: then; but no former lock state may go on either, as a newer one may be lost.
    chained: bool = True
    #: ``why`` with a code, unless it only counts votes.
    problem: Problem | None = field(default=None, compare=False, repr=False)
    #: The view rests on an operator's decision, so it need not share a member with the previous primary view.
    by_operator: bool = field(default=False, compare=False, repr=False)

    @classmethod
    def refused(cls, votes: int, expected: int, problem: Problem, managed: bool = False) -> QuorumResult:
        """Return the result for a view that is not primary because of this problem."""
        return cls(False, votes, expected, problem.text(managed), problem=problem)


@dataclass(frozen=True, slots=True)
class View:
    """One configuration of the ring, with the quorum result, which all members computed from the same entries.

    Of each change every member sees two. The *transitional* view has the members that come together from the old
    ring to the new one; the *regular* view follows. Both carry the result of the regular one, so that a service
    that must hold messages back knows it before the last old ones are delivered.

    ``id`` of a transitional view is the id of the regular view that follows. ``joined`` and ``left`` are relative
    to this node's previous regular view. A node that left and came back in between is in both, with different
    incarnations.
    """

    id: RingId
    members: tuple[Member, ...]
    joined: tuple[Member, ...]
    left: tuple[Member, ...]
    quorum: QuorumResult
    transitional: bool
    reason: str
    entries: Mapping[int, Entry]
    previous: RingId = NO_RING

    @property
    def primary(self) -> bool:
        """True if the members may act for the cluster."""
        return self.quorum.primary

    @property
    def nodes(self) -> tuple[int, ...]:
        """Node ids of the members, ascending."""
        return tuple(m.node for m in self.members)
