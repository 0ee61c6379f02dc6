"""What a node writes into its entry of the commit token besides what the ring needs: votes, last primary view, and
what its services announce.

All members read the same entries, so all come to the same quorum result with the view. ``Engine`` carries these
bytes and does not look into them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import msgpack

from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.policy import MemberFlags, cluster_id_of, evaluate, policy_flags, voter_set_of
from vsync.ring.outputs import Configuration
from vsync.ring.state_record import PendingView, StateRecord
from vsync.service import Service
from vsync.types.node_list import NodeList
from vsync.types.status.problem import Problem
from vsync.types.views import NO_RING, ClusterConfig, QuorumResult, RingId, View
from vsync.wire.frames import pack


def compose(
    config: ClusterConfig,
    record: StateRecord,
    node_list: NodeList,
    flags: MemberFlags,
    services: Sequence[Service],
    recovered: Sequence[Configuration] = (),
    stored: Sequence[PendingView] = (),
) -> bytes:
    """Return this node's part of a commit entry, as of now.

    A pending view may have been installed elsewhere. For such views the entry is written as if they had been
    installed here, too: ``recovered`` are those of this incarnation, ``stored`` those of a former one.
    """
    own = config.peer(config.node)
    assert own is not None
    views = [as_view(configuration) for configuration in recovered]
    last_primary, cluster_id, voter_sets = record.last_primary, record.cluster_id, record.voter_sets
    if record.tells_removal_of(config.node):
        last_primary = NO_RING  # so it has no vote
    names: tuple[tuple[RingId, bytes], ...] = ((last_primary, node_list.digest),)
    pending = record.new_list
    for before in stored:
        last_primary, cluster_id = before.ring, before.cluster_id
        voter_sets = ((before.ring, before.voters), *voter_sets)
        names = ((last_primary, (before.node_list or node_list).digest), *names)
    for view in views:
        if view.primary:
            last_primary, cluster_id = view.id, cluster_id_of(view.id, view.entries)
            voter_sets = ((view.id, voter_set_of(view.entries)), *voter_sets)
            names, pending = ((last_primary, (node_list_of(view.entries) or node_list).digest),), False
            flags &= ~MemberFlags.WAITING
    if stored and not record.cluster_id and not stored[-1].certain:
        flags |= MemberFlags.UNSURE
    announcements = {service.tag: service.announce(views) for service in services}
    for service in services:
        announcements |= service.asides(views)
    voting = [peer for peer in config.peers if peer.votes]
    first_voter = min((peer.node for peer in voting), default=0)  # a replaced machine may know none
    configured = len(config.peers), first_voter, int(policy_flags(config.quorum))
    votes = own.votes, announcements, sum(peer.votes for peer in voting)
    return pack((*votes, last_primary, cluster_id, voter_sets, *configured, int(flags), names, int(pending)))


def decode_payload(raw: bytes) -> tuple[Any, ...]:
    """Read a member's entry. What cannot be read has no votes and announces nothing, the same at every member."""
    try:
        row = msgpack.unpackb(raw, strict_map_key=False)
        votes, announcements, expected, (seq, rep), cluster_id, voter_sets, *rest, names, pending = row
        read = tuple((RingId(*ring), tuple((node, vote) for node, vote in base)) for ring, base in voter_sets)
        pairs = (number for ring, base in read for pair in (ring, *base) for number in pair)
        named = tuple((RingId(*ring), digest) for ring, digest in names)
        marks = (number for ring, _ in named for number in ring)
        numbers = (votes, expected, seq, rep, cluster_id, *rest, *pairs, *marks, pending, *announcements)
        packed = all(type(each) is bytes for each in (*announcements.values(), *(digest for _, digest in named)))
        if len(rest) == 4 and named and packed and all(type(n) is int and n >= 0 for n in numbers):
            return votes, announcements, expected, RingId(seq, rep), cluster_id, read, *rest, named, pending
    except Exception:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
        pass
    return (0, {})


def as_view(c: Configuration) -> View:
    """Return a configuration of the ring as a view, with its quorum result."""
    return View(
        c.id, c.members, c.joined, c.left, evaluate(c.entries), c.transitional, c.reason, c.entries, c.previous
    )


def without_bootstrap(view: View) -> View:
    """Return the view for a node that was invited. Its cluster exists, so it must not be told to begin one."""
    result = view.quorum
    if result.problem is None or result.problem.code != "not_begun":
        return view
    problem = Problem("not_joined", "this node has not reached the members of its cluster yet")
    return replace(view, quorum=QuorumResult.refused(result.votes, result.expected, problem, managed=True))
