"""Which nodes should vote, and the next change towards that. No I/O.

The *target* is the set of living nodes that have a vote or are due to get one. With ``voters``, it is only that
many of them: first those whose votes an operator has set, and then those with the lowest ids. A voter counts as
living until it has been absent for ``HANDOVER_MS``.

A node that loses its vote is due to get it again, so it votes whenever it is in the target. A *standby* is a node
whose vote is due, but which is not in the target.

Each change moves one vote, and makes no member's failure fatal (``vsync.quorum.due_votes``). With the absent voter
in parentheses, a handover goes from 1 1 (1) 0 through 2 1 (1) 0, 2 1 (1) 1 and 2 1 (0) 1 to 1 1 (0) 1.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from vsync.cluster.keystore.autopilot import VOTERS, Autopilot
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.autopilot.rules import Absences, stopping_members
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.own_node import Standing
from vsync.quorum.due_votes import Due, Step, extra_vote, is_harmless, next_vote
from vsync.quorum.node_changes import Change

HANDOVER_MS = 3_000  #: a quick restart moves no vote


def next_change(standing: Standing, store: KeyStore, absences: Absences, now: int) -> Draft | None:
    """Return the next change of a vote. It may be made only when all members have the state of all services."""
    store = store.updated(standing.node_list)
    gone = [who.node for who in absences.longer_than(HANDOVER_MS, now)] if _may_take_votes(standing, store) else []
    step = _next_step(standing, store, gone)
    return step and Draft(replace(store, due=step[1]), step[0])


def is_pending(standing: Standing, store: KeyStore) -> bool:
    """True if a vote will change within seconds, unless an absent node returns. All members compute the same."""
    stopping = _stopping(standing, store)
    staying = tuple(node for node in standing.present if node not in stopping)
    soon = standing._replace(present=staying, processes=(), stopping=())
    gone = [peer.node for peer in soon.absent] if _may_take_votes(soon, store) else []
    return _next_step(soon, store.updated(standing.node_list), gone) is not None


class Readiness:
    """A process is not ready until no change of votes is pending, because a rollout then stops the next host.

    A voter that has only restarted waits only while a member has an extra vote: the rollout may stop that member.
    Other changes must not keep it unready, as they may be stuck.
    With ``voters`` it waits for all of them, so that a standby that has stood in for it can be lost again.
    """

    def __init__(self, node: int) -> None:
        self._node, self.awaits_votes = node, True

    def observe(self, standing: Standing, store: KeyStore) -> None:
        """Once the votes have settled, later changes do not matter. ``store`` may lag behind the view."""
        is_current = standing.primary and not standing.changing and standing.node_list.key_store == store.digest
        if self.awaits_votes and is_current:
            self.awaits_votes = self._is_concerned(standing, store) and is_pending(standing, store)

    def _is_concerned(self, standing: Standing, store: KeyStore) -> bool:
        store = store.updated(standing.node_list)
        has_limit = store.autopilot is not None and store.autopilot.voters > 0
        return has_limit or any(each.node == self._node or each.gets < each.has for each in store.due)


def standbys(standing: Standing, store: KeyStore) -> list[int]:
    """Return the nodes that lack a vote only because enough others have one."""
    store = store.updated(standing.node_list)
    if store.autopilot is None or not store.autopilot.voters:
        return []
    return sorted(_waiting(store) - _target(standing, store, store.autopilot, ()))


def _stopping(standing: Standing, store: KeyStore) -> set[int]:
    return {*standing.stopping, *stopping_members(standing, store)}


def _waiting(store: KeyStore) -> set[int]:
    return {each.node for each in store.due if each.gets > each.has}


def _may_take_votes(standing: Standing, store: KeyStore) -> bool:
    """An overridden view may be a minority. A stop may be that of all nodes, and the same voters should return."""
    is_enabled = store.autopilot is not None and standing.node_list.word is None
    return is_enabled and not standing.overridden and not _stopping(standing, store)


def _target(standing: Standing, store: KeyStore, autopilot: Autopilot, gone: Collection[int]) -> set[int]:
    voters = {node for node, votes in standing.node_list.votes.items() if votes and node not in gone}
    living = voters | (_waiting(store) & set(standing.present)) - _stopping(standing, store)
    ranked = sorted(living, key=lambda node: (node not in autopilot.manual, node))
    return {*ranked[: autopilot.voters or None], *living.intersection(autopilot.manual)}


def _next_step(standing: Standing, store: KeyStore, gone: Collection[int]) -> Step | None:
    """Votes are given first, and taken last. ``gone``: the absent nodes that no longer count as living."""
    node_list, present, due, autopilot = standing.node_list, standing.present, store.due, store.autopilot
    if autopilot is None:
        return next_vote(node_list, due, present, present)
    target, votes = _target(standing, store, autopilot, gone), node_list.votes
    ready = [node for node in present if node in target or votes.get(node)]
    if step := next_vote(node_list, due, present, ready):
        return step
    for each in _losses(standing, store, autopilot, gone, target):
        if is_harmless(node_list, each, present):
            again = [Due(each.node, each.added, 0, 1)] if not each.gets else []
            return Change("set", each.node, votes=each.gets), (*(row for row in due if row != each), *again)
    # With one of three voters gone, a fourth would be needed for the quorum, so ``next_vote`` gives it no vote.
    has_enough_voters = sum(map(bool, votes.values())) >= autopilot.least_voters
    needs_successor = has_enough_voters and any(votes.get(node) == 1 for node in gone)
    return extra_vote(node_list, due, present, ready, 1) if needs_successor else None


def _losses(
    standing: Standing, store: KeyStore, autopilot: Autopilot, gone: Collection[int], target: set[int]
) -> list[Due]:
    """Return the votes that may be taken now. A node that keeps several votes has them from an operator."""
    node_list, votes = standing.node_list, standing.node_list.votes
    extra = [each for each in store.due if each.gets < each.has]
    losses = [each for each in extra if each.node in gone]
    if not _may_take_votes(standing, store):
        return losses
    voters = [node for node in votes if votes[node]]
    has_surplus = 0 < autopilot.voters < len(voters)
    has_successor = bool(extra) and len(voters) > max(autopilot.least_voters, VOTERS.start)
    losers = [node for node in gone if has_surplus or has_successor]
    if has_surplus and all(votes[node] and node in standing.present for node in target):
        losers += [node for node in reversed(standing.present) if node not in target]
    return losses + [Due(node, node_list.added_in(node) or 0, 1, 0) for node in losers if votes.get(node) == 1]
