"""When a node that has joined gets its vote. Pure.

A node joins without one. It gets it when it has the state of all services, and when no single failure that the
cluster survives now would stop it then. So the second node of a cluster waits for the third: of two votes none may
fail.

The way from one vote to three leads through two, as one change gives one vote. So the first node has a second vote
meanwhile: 1 0 0, 2 0 0, 2 1 0, 2 1 1, 1 1 1.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from vsync.node_list import NodeList
from vsync.quorum.node_changes import Change, overlap
from vsync.settings import QuorumConfig

__all__ = ["Due", "next_vote", "still_due"]


class Due(NamedTuple):
    """A change of votes that is to come. It lapses if an operator changes that node first."""

    node: int
    added: int  #: ``NodeList.added_in``
    has: int
    gets: int


def still_due(node_list: NodeList, due: Iterable[Due]) -> tuple[Due, ...]:
    """Return those that have not happened or lapsed."""
    votes = node_list.votes
    return tuple(d for d in due if node_list.added_in(d.node) == d.added and votes[d.node] == d.has != d.gets)


def next_vote(
    node_list: NodeList, due: Iterable[Due], present: Collection[int], ready: Collection[int]
) -> tuple[Change, tuple[Due, ...]] | None:
    """Return the change to make now, and what is due after it. ``ready``: the members that have all state."""
    due, votes = still_due(node_list, due), node_list.votes
    for each in sorted(due, key=lambda each: (each.gets < each.has, each.node)):
        if each.node in ready and _is_harmless(node_list, each, present):
            return Change("set", each.node, votes=each.gets), tuple(other for other in due if other != each)
    if sum(votes.values()) == 1 and sum(each.node in ready for each in due) >= 2:
        first = node_list.first_voter
        return Change("set", first, votes=2), (*due, Due(first, node_list.added_in(first) or 0, 2, 1))
    return None


def _is_harmless(before: NodeList, due: Due, present: Collection[int]) -> bool:
    quorum = before.settings.quorum if before.settings else QuorumConfig()
    peers = (replace(peer, votes=due.gets) if peer.node == due.node else peer for peer in before.peers)
    after = replace(before, peers=tuple(peers))
    counted = present if quorum.policy == "last_man_standing" else before.nodes

    def goes_on(votes: Mapping[int, int], failed: int) -> bool:
        left = sum(votes.get(node, 0) for node in present if node != failed)
        return 2 * left > sum(votes.get(node, 0) for node in counted)

    survived = [failed for failed in present if goes_on(before.votes, failed)]
    lasts = all(goes_on(after.votes, failed) for failed in (0, *survived))
    return lasts and overlap(before, after, quorum.auto_tie_breaker)
