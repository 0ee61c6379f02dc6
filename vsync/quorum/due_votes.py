"""When a node that has joined gets its vote. Pure.

A node joins without one. It gets it when it has the state of all services, and when no single failure that the
cluster survives now would stop it then. So the second node of a cluster waits for the third: of two votes none may
fail.

One change gives one vote. If the members have a majority of only one vote, the first new voter would therefore be
needed for the quorum until the second has its vote. To avoid that, a member that is needed anyway has an extra vote
in the meantime. A new cluster grows as 1 0 0, 2 0 0, 2 1 0, 2 1 1, 1 1 1. The same happens when two nodes join
while one of three is down.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from vsync.quorum.node_changes import Change, overlap
from vsync.types.node_list import MAX_VOTES, NodeList
from vsync.types.settings import QuorumConfig


class Due(NamedTuple):
    """A change of votes that is to come. It lapses if an operator changes that node first."""

    node: int
    added: int  #: ``NodeList.added_in``
    has: int
    gets: int


Step = tuple[Change, tuple[Due, ...]]  #: the change to make now, and what is due after it


def still_due(node_list: NodeList, due: Iterable[Due]) -> tuple[Due, ...]:
    """Return those that have not happened or lapsed."""
    votes = node_list.votes
    return tuple(d for d in due if node_list.added_in(d.node) == d.added and votes[d.node] == d.has != d.gets)


def lasting_votes(node_list: NodeList, due: Iterable[Due], node: int) -> int:
    """Return the votes that a node has, without a temporary one."""
    return min([node_list.votes.get(node, 0), *(d.gets for d in still_due(node_list, due) if d.node == node)])


def next_vote(
    node_list: NodeList, due: Iterable[Due], present: Collection[int], ready: Collection[int]
) -> Step | None:
    """Return the next step, if there is one. ``ready``: the members whose votes may change."""
    due = still_due(node_list, due)
    for each in sorted(due, key=lambda each: (each.gets < each.has, each.node)):
        if each.node in ready and is_harmless(node_list, each, present):
            return Change("set", each.node, votes=each.gets), tuple(other for other in due if other != each)
    return extra_vote(node_list, due, present, ready, 2)


def extra_vote(
    node_list: NodeList, due: Iterable[Due], present: Collection[int], ready: Collection[int], least_waiting: int
) -> Step | None:
    """As ``next_vote``: give a member a temporary vote, if that lets a waiting node get its own.

    The extra vote can be taken back only when a second waiting node has its vote, or an absent voter has none.
    A node can have only one change due.
    """
    due = still_due(node_list, due)
    waiting = [each for each in due if each.node in ready and each.gets > each.has]
    votes, changing = node_list.votes, {each.node for each in due}
    voters = [node for node in present if 0 < votes.get(node, 0) < MAX_VOTES and node not in changing]
    if len(waiting) < least_waiting or not voters:
        return None
    first = min(voters)
    extra = Due(first, node_list.added_in(first) or 0, votes[first], votes[first] + 1)
    helps = is_harmless(_after(node_list, extra), min(waiting), present)
    if not helps or not is_harmless(node_list, extra, present):
        return None
    return Change("set", first, votes=extra.gets), (*due, extra._replace(has=extra.gets, gets=extra.has))


def _after(before: NodeList, due: Due) -> NodeList:
    peers = (replace(peer, votes=due.gets) if peer.node == due.node else peer for peer in before.peers)
    return replace(before, peers=tuple(peers))


def is_harmless(before: NodeList, due: Due, present: Collection[int]) -> bool:
    """True if the members keep their quorum with this change, and survive each failure that they survive now."""
    quorum = before.settings.quorum if before.settings else QuorumConfig()
    after = _after(before, due)
    counted = present if quorum.policy == "last_man_standing" else before.nodes

    def goes_on(votes: Mapping[int, int], failed: int) -> bool:
        left = sum(votes.get(node, 0) for node in present if node != failed)
        return 2 * left > sum(votes.get(node, 0) for node in counted)

    survived = [failed for failed in present if goes_on(before.votes, failed)]
    lasts = all(goes_on(after.votes, failed) for failed in (0, *survived))
    return lasts and overlap(before, after, quorum.auto_tie_breaker)
