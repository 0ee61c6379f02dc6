"""Nodes that never vote, because of ``vsync up --no-vote`` or ``vsync nodes set --votes 0``. No I/O.

Such a node has no vote, and none is due. A node that has resigned looks the same, however, and a removed node is in
no list. For these two cases, a *note* among the retired nodes says that the node never votes. It matches no disk.
"""

from __future__ import annotations

from dataclasses import replace

from vsync.cluster.keystore.autopilot import VOTERS, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.own_node import Standing
from vsync.errors import RequestFailed
from vsync.quorum.due_votes import Due, still_due
from vsync.quorum.node_changes import Change
from vsync.types.node_list import NodeList

_NOTE = 1 << 63  #: in ``Identity.added``; no node list reaches this version


def never_votes(node_list: NodeList, store: KeyStore, who: Identity) -> bool:
    """True if only an operator can give this node a vote. For a retired node: if that was so at its removal."""
    if node_list.added_in(who.node) == who.added and not _has_resigned(store, who):
        return who.node not in _possible_voters(node_list, store)
    return store.autopilot is not None and _note(who) in store.autopilot.retired


def noted(node_list: NodeList, store: KeyStore, who: Identity) -> KeyStore:
    """Return a key store for which ``never_votes`` stays the same when this node resigns or is retired."""
    assert store.autopilot is not None
    others = [row for row in store.autopilot.retired if row != _note(who)]
    retired = (*others, _note(who)) if never_votes(node_list, store, who) else tuple(others)
    return replace(store, autopilot=replace(store.autopilot, retired=retired))


def withhold_vote(standing: Standing, store: KeyStore, node: int) -> Draft | None:
    """Return the change after which a listed node never votes. Raises ``RequestFailed``."""
    node_list = standing.node_list
    who, has_vote = Identity(node, node_list.added_in(node) or 0), node_list.votes[node] > 0
    if never_votes(node_list, store, who):
        return None
    if _has_resigned(store, who):
        raise RequestFailed("refused", f"node {node} is leaving the cluster")
    if has_vote and standing.overridden:  # the view may be a minority
        raise RequestFailed("refused", "the quorum is overridden; run vsync check")
    if has_vote and _is_voter_stopping(standing, store):  # it relies on this vote, and may exit at any moment
        raise RequestFailed("busy", "a voter is stopping; repeat the command when it has stopped")
    # A vote that stands in for an absent node is needed until that node returns.
    counted = standing.present if has_vote else node_list.nodes
    _check_others(store, _possible_voters(node_list, store).intersection(counted), node)
    return Draft(
        _left_to_operator(store.updated(node_list), node), Change("set", node, votes=0) if has_vote else None
    )


def entry_without_vote(node_list: NodeList, before: KeyStore, entry: Draft, has_option: bool) -> Draft:
    """Return the admission of a host that never votes. Raises ``RequestFailed``."""
    store, change = entry
    assert change is not None
    if change.votes:  # several votes, or one under the tie-breaker
        remedy = f"run vsync nodes remove {change.node}, or give this host a different address"
        raise RequestFailed("refused", f"this host never votes, and would inherit the votes of a node; {remedy}")
    voters = _possible_voters(node_list, before)
    if has_option or change.node in voters:
        _check_others(before, voters, change.node)
    return Draft(_left_to_operator(store, change.node), change)


def entry_with_vote(node_list: NodeList, entry: Draft) -> Draft:
    """Return the admission of a returning voter, which may have got the address of a node that never votes."""
    store, change = entry
    assert change is not None
    assert store.autopilot is not None
    if change.votes or any(each.node == change.node for each in store.due):
        return entry
    manual = tuple(node for node in store.autopilot.manual if node != change.node)
    due = (*store.due, Due(change.node, node_list.version + 1, 0, 1))
    return Draft(replace(store, due=due, autopilot=replace(store.autopilot, manual=manual)), change)


def _left_to_operator(store: KeyStore, node: int) -> KeyStore:
    """No vote is due, and one that an operator gives later is no surplus. That command changes only the list."""
    autopilot = store.autopilot
    if autopilot is not None and autopilot.voters:
        autopilot = replace(autopilot, manual=tuple(sorted({*autopilot.manual, node})))
    return replace(store, due=tuple(each for each in store.due if each.node != node), autopilot=autopilot)


def _note(who: Identity) -> Identity:
    return Identity(who.node, who.added | _NOTE)


def _has_resigned(store: KeyStore, who: Identity) -> bool:
    return store.autopilot is not None and any(row.who == who and row.resigned for row in store.autopilot.stopping)


def _is_voter_stopping(standing: Standing, store: KeyStore) -> bool:
    rows = store.autopilot.stopping if store.autopilot else ()
    announced = (row.who.node for row in rows if (row.who.node, row.incarnation) in standing.processes)
    return any(standing.node_list.votes.get(node) for node in (*standing.stopping, *announced))


def _possible_voters(node_list: NodeList, store: KeyStore) -> set[int]:
    voters = {node for node, votes in node_list.votes.items() if votes}
    return voters.union(each.node for each in still_due(node_list, store.due))


def _check_others(store: KeyStore, voters: set[int], node: int) -> None:
    """If the node is one of the possible ``voters``, the floor of automatic changes applies too."""
    floor = store.autopilot.least_voters if store.autopilot and node in voters else 0
    if (others := len(voters - {node})) < (fewest := max(VOTERS.start, floor)):
        why = f"at least {fewest} other hosts must be able to vote, and there are only {others}"
        raise RequestFailed("refused", f"{why}; first add or start hosts that may vote")
