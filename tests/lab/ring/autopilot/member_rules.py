"""What autopilot may do to the node list of one cluster. The rules keep their own record of views and changes.

A change takes effect only on the node list from which it was made. So it is judged when it is proposed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from tests.lab.ring.autopilot.disk import SimDisk, identities
from tests.lab.ring.autopilot.vote_rules import VoteRules
from vsync.cluster.keystore.autopilot import Identity
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.changes import Draft
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Viewed
from vsync.transport.cluster_key import ClusterKey
from vsync.types.node_list import NodeList
from vsync.types.views import Member, View

if TYPE_CHECKING:
    from tests.lab.ring.autopilot.ring import Daemon, Ring


_CLOCK_ERROR = 0.001  #: the share by which a node's clock may be fast


class Entry(NamedTuple):
    """The truth about a host that asks to be admitted."""

    disk: SimDisk
    had: Identity | None
    keys: Sequence[ClusterKey]
    no_vote: bool

    def __str__(self) -> str:
        return "entry"


class MemberRules:
    """A cause is an ``Entry``, or a word such as ``duty`` that says which part of a member has made a draft."""

    def __init__(self, ring: Ring, first: StoredNode) -> None:
        self.last: View | None = None  #: the newest primary view in force
        self.node_list = first.node_list  #: of that view
        self.expelled: set[Identity] = set()  #: by an operator
        self.votes = VoteRules(ring)
        self._ring, self._plan, self._first = ring, ring.world.plan, first
        #: By the digest of a draft, and the node whose votes it sets or 0. Two members can make the same key store.
        self.causes: dict[tuple[bytes, int], tuple[Daemon, str | Entry]] = {}
        self._announced: set[Member] = set()
        self._resigned: set[Identity] = set()
        self._revoked: list[ClusterKey] = []
        self._views: dict[Member, list[tuple[int, View]]] = {}  # the regular ones of each process, with their times

    def launched(self, daemon: Daemon) -> None:
        stored = daemon.host.disk.stored
        assert stored is not None
        if stored.own.addresses != (daemon.address,):
            raise Violation("AUTO-MOVE", f"{daemon.host} runs the node of {stored.own.addresses[0]}")

    def on_viewed(self, event: Viewed) -> None:
        if not event.view.transitional:
            self._views.setdefault(event.who, []).append((event.time, event.view))

    def in_force(self, view: View) -> None:
        """A primary view is in force."""
        node_list = _list_of(view)
        if self.last is None and not set(self._first.node_list.nodes) <= set(view.nodes):
            raise Violation("AUTO-FIRST", f"the first primary view has only the founders {view.nodes}")
        if self.last is None:
            self.votes.founded(view)
        if self.last is None and {node_list.votes[node] for node in self.votes.may_vote(node_list)} != {1}:
            raise Violation("AUTO-FIRST", f"the first primary view has the votes {node_list.votes}")
        for daemon in (self._ring.daemons[member] for member in view.members):
            peer = node_list.peer(daemon.id)
            is_listed = daemon.identity in identities(node_list) and peer and peer.addresses == (daemon.address,)
            if peer and peer.votes and not is_listed:
                raise Violation("AUTO-MOVE", f"{daemon.host} votes in {view.id} in the place of another machine")
        if self.last is None or view.id > self.last.id:
            self._changed(self.node_list, node_list)
            self.last, self.node_list = view, node_list
            self.votes.check_never(node_list)

    def _changed(self, before: NodeList, after: NodeList) -> None:
        gone, world = identities(before) - identities(after), self._ring.world
        self.votes.by_operator &= set(after.nodes)
        kept = identities(before) & identities(after)
        key = after.key_store, next((n for n, _ in kept if before.votes[n] != after.votes[n]), 0)
        if before.key_store == after.key_store:
            voters = identities(after) - self._resigned
            self.votes.by_operator |= {n for n, _ in voters if after.votes[n] > before.votes.get(n, 1)}
            self.votes.never -= {
                who for who in identities(after) if after.votes[who.node] > before.votes.get(who.node, 1)
            }
            self.expelled |= gone
            world.met["in force: removal by an operator"] += len(gone)
        elif key in self.causes:
            daemon, cause = self.causes[key]
            world.met[f"in force: {cause}{', which retires a node' if gone else ''}"] += 1
            if isinstance(cause, Entry):
                cause.disk.has_history = True
                for new in identities(after) - identities(before):
                    self.votes.entered(new, cause, gone, self._ring.stores[after.key_store])
            elif cause == "withhold_vote":
                self.votes.withheld(daemon)
            elif cause == "announcement":
                self._announced.add(daemon.me)
            elif cause == "new secret":
                autopilot = self._ring.stores[after.key_store].autopilot
                self._revoked.append(world.secret)
                world.secret = (autopilot and autopilot.secret) or world.secret

    def proposed(self, daemon: Daemon, draft: Draft, cause: str | Entry, view_id: str) -> None:
        """A member has made this draft from this view."""
        view, change = (
            next(each for _, each in self._views[daemon.me][::-1] if str(each.id) == view_id),
            draft.beside,
        )
        if not view.primary:
            raise Violation("AUTO-REMOVE", f"{daemon.host} proposes a change in {view.id}, which is not primary")
        if self._ring.checkers.quorum.chain and _list_of(view) != self.node_list:
            return  # it can never take effect
        if cause in ("announcement", "vote for a standby") and not daemon.host.leaves_on_stop:
            self._check_plain_stop(daemon, view, draft)
        elif isinstance(cause, Entry):
            self._check_entry(cause)
        elif cause == "resignation" and not (change and change.votes):  # a standby may get a vote first
            self._check_resignation(daemon, view)
        elif cause == "withhold_vote":
            self.votes.check_withholding(daemon, self.node_list)
        elif change is not None and change.kind == "remove":
            self._check_removal(daemon, view, change.node)
        elif change is not None and change.votes == 0:
            absence = self._absence(
                daemon.me, view, Identity(change.node, self.node_list.added_in(change.node) or 0)
            )
            self.votes.check_loss(daemon, change.node, self.node_list, view, absence, self._announced)

    def _check_entry(self, entry: Entry) -> None:
        if entry.had in self.expelled and not entry.disk.is_copy:
            raise Violation("AUTO-RETURN", f"node {entry.had} was removed by an operator, and is admitted again")
        if all(key in self._revoked for key in entry.keys):
            raise Violation("AUTO-SECRET", "a host is admitted that has only revoked secrets")

    def _check_plain_stop(self, daemon: Daemon, view: View, draft: Draft) -> None:
        """A host without ``--leave-on-stop`` delays its stop for this draft."""
        votes, members = self.node_list.votes, [self._ring.daemons[each] for each in view.members]
        staying = [each.id for each in members if each.up and not each.leaving and not each.host.is_stopping]
        if 2 * sum(votes.get(node, 0) for node in staying) > sum(votes.values()):
            raise Violation("AUTO-STANDBY", f"{daemon.host} delays its stop, although {staying} keep the quorum")
        if draft.beside is not None and not draft.beside.votes:
            raise Violation("AUTO-STANDBY", f"{daemon.host} takes the last vote of node {draft.beside.node}")

    def _check_resignation(self, daemon: Daemon, view: View) -> None:
        votes = self.node_list.votes
        staying = [each.node for each in view.members if votes.get(each.node) and each not in self._announced]
        if daemon.me not in self._announced or len(staying) < self._plan.least_voters:
            raise Violation("AUTO-RESIGN", f"{daemon.host} resigns, and only the voters {staying} stay")
        assert daemon.identity is not None
        self._resigned.add(daemon.identity)

    def _check_removal(self, daemon: Daemon, view: View, node: int) -> None:
        votes, plan = self.node_list.votes, self._plan
        who = Identity(node, self.node_list.added_in(node) or 0)
        others = [each for each in votes if votes[each] and each != node]
        if node in view.nodes:
            raise Violation("AUTO-REMOVE", f"{daemon.host} removes node {node}, which is a member")
        if votes[node] and len(others) < plan.least_voters:
            raise Violation("AUTO-FLOOR", f"{daemon.host} removes node {node}, and only the voters {others} stay")
        if who in self._resigned and not votes[node]:
            return
        absence = self._absence(daemon.me, view, who)
        if not plan.remove_after or absence < plan.remove_after * (1 - _CLOCK_ERROR):
            raise Violation("AUTO-REMOVE", f"{daemon.host} removes node {node} after {absence} µs of absence")

    def _absence(self, observer: Member, last: View, who: Identity) -> int:
        """Return for how many µs a process has been in primary views without this node, up to the ``last`` one."""
        total, end = 0, self._ring.scheduler.now
        for time, view in reversed(self._views[observer]):
            counts = view.primary and view.id <= last.id
            if counts and (who.node in view.nodes or who not in identities(_list_of(view))):
                break
            total, end = total + (end - time) * counts, time
        return total


def _list_of(view: View) -> NodeList:
    node_list = view.entries[view.nodes[0]].node_list
    assert node_list is not None
    return node_list
