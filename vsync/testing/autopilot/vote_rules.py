"""AUTO-VOTE and AUTO-QUORUM: which votes autopilot may take, and that routine operations cost no quorum."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from vsync.management.autopilot.votes import HANDOVER_MS
from vsync.node_list import NodeList
from vsync.testing.trace import Viewed
from vsync.testing.violation import Violation
from vsync.types import Member, View

if TYPE_CHECKING:
    from vsync.testing.autopilot.ring import Daemon, Ring

__all__ = ["VoteRules"]

_PATIENCE = HANDOVER_MS * 999  #: in µs, on a clock that may be fast


class VoteRules:
    """``MemberRules`` tells it of the changes."""

    def __init__(self, ring: Ring) -> None:
        self.by_operator: set[int] = set()  #: the nodes to which an operator has given a vote
        self._ring, self._plan = ring, ring.world.plan
        self._served: set[Member] = set()  # the processes that have been in a primary view

    def on_viewed(self, event: Viewed) -> None:
        daemon, view = self._ring.daemons[event.who], event.view
        if view.primary:
            self._served.add(event.who)
        must_have_quorum = self._ring.world.is_routine and event.who in self._served and not daemon.host.is_stopping
        if must_have_quorum and not view.primary and not view.transitional:
            raise Violation("AUTO-QUORUM", f"{daemon.host} has no quorum in {view.id}: {view.quorum.why}")

    def check_loss(
        self, daemon: Daemon, node: int, node_list: NodeList, view: View, absence: int,
        announced: Collection[Member],
    ) -> None:  # fmt: skip
        """A member proposes to take a node's last vote. ``view``: its last regular one."""
        if why := self._objection(node, node_list, view, absence, announced):
            raise Violation("AUTO-VOTE", f"{daemon.host} takes the vote of node {node}, although {why}")
        self._ring.world.met["a member stands by again" if node in view.nodes else "handover"] += 1

    def _objection(
        self, node: int, node_list: NodeList, view: View, absence: int, announced: Collection[Member]
    ) -> str:
        plan = self._plan
        others = [each for each, votes in node_list.votes.items() if votes and each != node]
        if len(others) < max(plan.voters if node in view.nodes else plan.least_voters, 3):
            return f"only the voters {others} stay"
        if any(member in announced for member in view.members):
            return "a member is stopping"
        if node not in view.nodes:
            return f"it has been absent for only {absence} µs" if absence < _PATIENCE else ""
        if node in self.by_operator:
            return "an operator has given it"
        return "" if plan.voters else "every member should vote"
