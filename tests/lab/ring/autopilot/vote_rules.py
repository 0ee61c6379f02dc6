"""AUTO-VOTE, AUTO-NEVER and AUTO-QUORUM: which votes may move, and that routine operations cost no quorum."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from tests.lab.ring.autopilot.disk import identities
from vsync.cluster.keystore.autopilot import Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.autopilot.duties import HANDOVER_MS
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Viewed
from vsync.types.node_list import NodeList
from vsync.types.views import Member, View

if TYPE_CHECKING:
    from tests.lab.ring.autopilot.host import Host
    from tests.lab.ring.autopilot.member_rules import Entry
    from tests.lab.ring.autopilot.ring import Daemon, Ring


_PATIENCE = HANDOVER_MS * 999  #: in µs, on a clock that may be fast


class VoteRules:
    """``MemberRules`` tells it of the changes."""

    def __init__(self, ring: Ring) -> None:
        self.by_operator: set[int] = set()  #: the nodes to which an operator has given a vote
        self.never: set[Identity] = set()  #: the present and former nodes that must get no vote
        self._ring, self._plan = ring, ring.world.plan
        self._served: set[Member] = set()  # the processes that have been in a primary view

    def on_viewed(self, event: Viewed) -> None:
        daemon, view = self._ring.daemons[event.who], event.view
        if view.primary:
            self._served.add(event.who)
        must_have_quorum = self._ring.world.is_routine and event.who in self._served and not daemon.host.is_stopping
        if must_have_quorum and not view.primary and not view.transitional:
            raise Violation("AUTO-QUORUM", f"{daemon.host} has no quorum in {view.id}: {view.quorum.why}")

    def may_vote(self, node_list: NodeList) -> set[int]:
        return {who.node for who in identities(node_list) - self.never}

    def founded(self, view: View) -> None:
        for daemon in (self._ring.daemons[member] for member in view.members):
            if daemon.host.no_vote:
                self.withheld(daemon)

    def withheld(self, daemon: Daemon) -> None:
        assert daemon.identity is not None
        self._add_never(daemon.identity)

    def entered(self, new: Identity, entry: Entry, replaced: Collection[Identity], store: KeyStore) -> None:
        """A host takes after its former node, and a new disk after the node that it replaces."""
        if entry.disk.is_copy and not entry.no_vote:  # it is a new host if it has met its original
            never = all(each.node != new.node for each in store.due) and not self.never.isdisjoint(
                (entry.had, *replaced)
            )
        else:
            never = entry.no_vote or not self.never.isdisjoint([entry.had] if entry.had else replaced)
        if never:
            self._add_never(new)

    def _add_never(self, who: Identity) -> None:
        self.never.add(who)
        self.by_operator.discard(who.node)
        self._ring.world.met["a node that never votes"] += 1

    def check_never(self, node_list: NodeList) -> None:
        """This node list is in force."""
        if wrong := [who.node for who in identities(node_list) & self.never if node_list.votes[who.node]]:
            raise Violation("AUTO-NEVER", f"node {wrong[0]} has a vote, although its host must never vote")

    def check_withholding(self, daemon: Daemon, node_list: NodeList) -> None:
        """A member proposes that it never votes."""
        if len(others := self.may_vote(node_list) - {daemon.id}) < 3:
            raise Violation("AUTO-NEVER", f"{daemon.host} gives up voting, and only {sorted(others)} may vote")

    def may_refuse(self, host: Host, node_list: NodeList) -> bool:
        """True if the host never votes, and too few nodes may vote beside it."""
        others = [peer for peer in node_list.peers if peer.addresses != (host.address,)]
        count = len(self.may_vote(node_list).intersection(peer.node for peer in others))
        return (host.no_vote or host.disk.identity in self.never) and count < max(self._plan.least_voters, 3)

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
