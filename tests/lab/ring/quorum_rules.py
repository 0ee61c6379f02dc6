"""QUO-Q1, CHAIN-K8, C7 and C8: two parts of a cluster never act at the same time.

For up to a token timeout, two nodes can believe in two primary views. That is harmless, because successive primary
views share a member. It leaves the first before the second can be formed, so no message can be ordered in the first
any more. These rules count votes by the configuration, and share no code with ``vsync.quorum``. Under policies that
let two parts act at once (``two_node``, ``none``) they check nothing.

The chain has only views *in force*. A node may have to install an interrupted view just before the next one, and
leaves it at once. Unless another member has worked in that view, it was never in force.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from itertools import combinations, pairwise

from vsync.quorum.counted_node_list import file_settings
from vsync.quorum.policy import ADMITTED_ASIDE, MemberFlags
from vsync.ring.state_record import StateRecord
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Started, Viewed
from vsync.types.manual_membership import PROPOSAL, Proposal
from vsync.types.node_list import NodeList
from vsync.types.views import Entry, Peer, QuorumConfig, RingId, View


@dataclass(frozen=True, slots=True)
class _Primary:
    view: View
    knows: RingId  #: the newest primary view that a member has stored
    fresh: bool  #: primary only by an override, or because all nodes are there: too few of them know the cluster


class QuorumRules:
    """Checks the regular views of a cluster with these configured ``peers``."""

    def __init__(self, peers: tuple[Peer, ...], quorum: QuorumConfig | None = None) -> None:
        self._file = NodeList.of_file(peers)
        self._known: dict[bytes, NodeList] = {}  #: by digest
        self._quorum = quorum or QuorumConfig()
        self._checked: dict[RingId, _Primary | None] = {}
        self._emptied: dict[int, int] = {}  # by node: its last incarnation that began with an empty disk
        self._entered: dict[int, tuple[int, _Primary]] = {}  # by node: since when, if nothing has followed yet
        self._in_force: dict[RingId, _Primary] = {}
        self._chain: list[RingId] = []
        self.on_primary: list[Callable[[View], None]] = []  #: called with each primary view that is in force
        self.addresses_are_rewritten = False  #: on disks, so one version of the list may have different ones

    @property
    def has_begun(self) -> bool:
        """True if a primary view has been in force."""
        return bool(self._chain)

    @property
    def chain(self) -> list[RingId]:
        """The ids of the primary views in force so far, ascending. The last ones are checked when this is read."""
        self._settle(None)
        return self._chain

    @property
    def node_list(self) -> NodeList | None:
        """The node list of the newest primary view in force; ``None`` before the first one."""
        return self._node_list(self._in_force[self.chain[-1]].view) if self.chain else None

    def on_started(self, event: Started) -> None:
        """Note a lost disk."""
        if not event.kept:
            self._emptied[event.who.node] = event.who.incarnation

    def found_on_disk(self, record: StateRecord) -> None:
        """Note the node lists that a process starts with. A crash may have kept their views from being reported."""
        node_lists = record.node_list, *(view.node_list for view in record.pending_views)
        self._known |= {each.digest: each for each in node_lists if each is not None}

    def on_viewed(self, event: Viewed) -> None:
        """Check the quorum result of a regular view, and add a new primary view to the chain."""
        view, node = event.view, event.who.node
        if self._quorum.policy in ("two_node", "none"):
            return
        if view.transitional:
            since, _ = self._entered.get(node, (None, None))
            if since == event.time:
                del self._entered[node]  # left in the same instant
            return
        self._settle(event.time)
        if view.id not in self._checked:
            self._checked[view.id] = self._check(view)
        primary = self._checked[view.id]
        if primary is not None and view.id not in self._in_force:
            self._entered[node] = event.time, primary

    def _settle(self, now: int | None) -> None:
        for node, (since, primary) in list(self._entered.items()):
            if since != now:
                del self._entered[node]
                if primary.view.id not in self._in_force:
                    self._link(primary)

    def _check(self, view: View) -> _Primary | None:
        node_list = self._node_list(view)
        counts = [self._count(view, node_list, quorum) for quorum in self._quorums(view, node_list)]
        counted, said = min(counts)
        all_present = set(node_list.nodes) <= set(view.nodes) and not _has_stand_in(view, node_list)
        clusters = _clusters(view)
        if len(clusters) > 1:
            if view.primary:
                raise Violation("CHAIN-C7", f"primary view {view.id} has nodes of lineages {sorted(clusters)}")
        elif _files_differ(view, node_list) or not set(node_list.nodes) & set(view.nodes):
            if view.primary:
                raise Violation("CHAIN-C8", f"primary view {view.id} of strangers, or of nodes whose files differ")
        elif any(entry.flags & MemberFlags.VETOED for entry in view.entries.values()):
            if view.primary:
                raise Violation("QUO-Q1", f"view {view.id} is primary, though corosync forbids it")
        elif node_list.word is not None:
            _check_word(view, node_list, counted)
        elif (counted or all_present) != view.primary:
            text = f"has {said} and primary={view.primary}"
            raise Violation("QUO-Q1", f"view {view.id} of nodes {view.nodes} {text}")
        knows = max(entry.last_primary for entry in view.entries.values())
        fresh = _overridden(view) or not counted or (all_present and not self._counted_as_stored(view, node_list))
        return _Primary(view, knows, fresh) if view.primary else None

    def _counted_as_stored(self, view: View, node_list: NodeList) -> bool:
        """True if the votes suffice by the policy that the voters have stored.

        A view of all nodes may take another policy from the files. That one says nothing about earlier views.
        """
        names = [view.entries[node].names[-1] for node in self._voters(view) if view.entries[node].names]
        stored = self._known.get(max(names)[1]) if names else None
        return stored is None or stored.settings is None or self._count(view, node_list, stored.settings.quorum)[0]

    def _node_list(self, view: View) -> NodeList:
        """Return the list by which the view is counted. It must not be older than the newest primary view's."""
        node_lists = {entry.node_list for entry in view.entries.values()} - {None}
        node_list = next((node_list for node_list in node_lists if node_list), self._file)
        names = {view.entries[node].names[-1] for node in self._voters(view) if view.entries[node].names}
        newest = {digest for last_primary, digest in names if last_primary == max(names)[0] and last_primary.seq}
        if len(_clusters(view)) > 1:
            newest = set()  # views of two clusters have no order, and CHAIN-C7 forbids that this one is primary
        also = {other.digest for entry in view.entries.values() for other in (node_list, *entry.also)}
        if set(node_list.nodes) <= set(view.nodes) or node_list.word:  # it may take other settings, or a word
            also |= {digest for digest, known in self._known.items() if _nodes_of(known) == _nodes_of(node_list)}
        self._known[node_list.digest] = node_list
        if len(node_lists) > 1 or (newest and node_list.version > 1 and not newest & also):
            raise Violation("CHAIN-C8", f"view {view.id} of {view.nodes} is not counted by its newest node list")
        return node_list

    def _quorums(self, view: View, node_list: NodeList) -> list[QuorumConfig]:
        """Return the rules that the view must satisfy: those of each node list that may count."""
        entry = view.entries[view.nodes[0]]
        own = node_list.settings or file_settings(view.entries)[view.nodes[0]]
        others = [other.settings.quorum for other in entry.also if other.settings is not None]
        return [own.quorum if own is not None else self._quorum, *others]

    def _count(self, view: View, node_list: NodeList, quorum: QuorumConfig) -> tuple[bool, str]:
        """True if the members that may vote have the votes that it takes."""
        entries = view.entries
        if _overridden(view):
            return True, "an operator's word"
        voters = self._voters(view)
        known = [entries[node] for node in voters or view.nodes]
        if not voters and any(entries[node].flags & MemberFlags.BOOTSTRAP for node in view.nodes):
            voters = list(view.nodes)
        enough, said = True, "votes"
        for votes in self._required_majorities(known, node_list, quorum):
            have, of = sum(votes.get(node, 0) for node in voters), sum(votes.values())
            enough, said = enough and _enough(votes, voters, quorum), f"{said}, {have} of {of}"
        absent = [peer for peer in node_list.peers if peer.node not in entries]
        awaited = not node_list.is_managed or any(p.votes and not _lacks_keys(p, node_list, view) for p in absent)
        if quorum.wait_for_all and awaited and all(entries[node].flags & MemberFlags.WAITING for node in voters):
            return False, f"{said}, of nodes that have just started"
        return enough, said

    def _voters(self, view: View) -> list[int]:
        """Return the nodes that have stored a primary view, except one that others know to have come to nothing."""
        eligible = {node: view.entries[node] for node in view.nodes if view.entries[node].last_primary.seq}
        certain = lambda e: (not e.flags & MemberFlags.UNSURE, e.last_primary)  # noqa: E731
        best = max(eligible.values(), key=certain, default=None)
        return [node for node, entry in eligible.items() if best and entry.cluster_id == best.cluster_id]

    def _required_majorities(
        self, known: Sequence[Entry], node_list: NodeList, quorum: QuorumConfig
    ) -> list[dict[int, int]]:
        if quorum.policy not in ("last_man_standing", "manual") or not any(entry.voter_sets for entry in known):
            return [node_list.votes, *(other.votes for other in known[0].also)]
        sure = max(entry.voter_sets[-1][0] for entry in known if entry.voter_sets)
        return [dict(base) for entry in known for ring, base in entry.voter_sets if ring >= sure]

    def _link(self, primary: _Primary) -> None:
        ring = primary.view.id
        self._in_force[ring] = primary
        insort(self._chain, ring)
        place = self._chain.index(ring)
        for one, other in pairwise(self._chain[max(0, place - 1) : place + 2]):
            earlier, later = self._in_force[one], self._in_force[other]
            names = f"primary {one} {earlier.view.nodes}", f"primary {other} {later.view.nodes}"
            by_operator = _vouched(later.view) or _overridden(later.view)
            if not self._is_linked(earlier.view, later) and not by_operator:
                raise Violation("QUO-Q1", f"{names[1]} shares nobody with {names[0]}")
            if later.knows < one and not later.fresh:
                text = f"nobody in {names[1]} knows of {names[0]}: the newest they know is {later.knows}"
                raise Violation("CHAIN-K8", text)
            if not later.fresh and not self._via_new_beginning(one, later):
                self._step(self._node_list(earlier.view), self._node_list(later.view), f"{one} and {other}")
        for tell in self.on_primary:
            tell(primary.view)

    def _is_linked(self, earlier: View, later: _Primary) -> bool:
        """True if the views share a node, or are the ends of a series of primary views in which neighbours do.

        The views in between were never in force. Yet a node had to leave ``earlier`` to form the first of them, and
        ``last_man_standing`` counts the votes for each view by the one before it.
        """
        if _share_a_node(earlier, later.view):
            return True
        between = self._checked.get(later.knows) if later.knows > earlier.id else None
        return between is not None and _share_a_node(between.view, later.view) and self._is_linked(earlier, between)

    def _via_new_beginning(self, one: RingId, later: _Primary) -> bool:
        """True if a view between the two was primary only because all nodes were there. A member that knew the
        newest node list has forgotten it there.

        Further views that were never in force may follow it. It may also have been stored and never installed, and
        was then such a view if all disks of ``one`` were lost.
        """
        if later.knows <= one:
            return False
        if (between := self._checked.get(later.knows)) is not None:
            return between.fresh or self._via_new_beginning(one, between)
        return all(self._emptied.get(each.node, 0) > each.incarnation for each in self._in_force[one].view.members)

    def _step(self, before: NodeList, after: NodeList, between: str) -> None:
        """CHAIN-C8: compare the node lists of two neighbours in the chain."""
        if self.addresses_are_rewritten and before.version == after.version:
            before = before.moved({peer.node: peer.addresses for peer in after.peers})
        if _nodes_of(before) == _nodes_of(after):
            return
        if after.version != before.version + 1:
            raise Violation("CHAIN-C8", f"between {between} the node list goes from {before} to {after}")
        quorum = before.settings.quorum if before.settings is not None else self._quorum
        old, new = before.votes, after.votes
        nodes = sorted({*old, *new})
        # A new node has no vote at first.
        voting = {node for node in new if before.added_in(node) == after.added_in(node)}
        if sum(old.get(node, 0) != new.get(node, 0) for node in nodes) > 1:
            raise Violation("CHAIN-C8", f"between {between} more than one node changes: {before}, {after}")
        for size in range(len(nodes) + 1):
            for some in combinations(nodes, size):
                rest = voting - set(some)
                if _enough(old, set(some), quorum) and _enough(new, rest, quorum):
                    raise Violation("CHAIN-C8", f"between {between}: {some} of {old} and {rest} of {new}")


def _share_a_node(one: View, other: View) -> bool:
    return not set(one.nodes).isdisjoint(other.nodes)


def _has_stand_in(view: View, node_list: NodeList) -> bool:
    """True if a member without a stored view is not the machine that the list means."""
    new = [node for node, entry in view.entries.items() if not entry.last_primary.seq]
    said = {node: view.entries[node].announcements.get(ADMITTED_ASIDE) for node in new}
    return any(each and int.from_bytes(each) != node_list.added_in(node) for node, each in said.items())


def _check_word(view: View, node_list: NodeList, counted: bool) -> None:
    """Policy ``manual``: a primary view has all named nodes, and a majority or all nodes that are not off."""
    assert node_list.word is not None
    alone = set(node_list.nodes) <= {*view.nodes, *_vouched(view)}
    if view.primary and not (set(node_list.word.nodes) <= set(view.nodes) and (counted or alone)):
        raise Violation("QUO-Q1", f"view {view.id} of nodes {view.nodes} is primary with {node_list.word}")


def _lacks_keys(peer: Peer, node_list: NodeList, view: View) -> bool:
    """True if all members can tell that the change that adds this node has not been in force."""
    entries = view.entries.values()
    are_pending = {bool(e.pending) for e in entries if e.names and e.names[-1][1] == node_list.digest}
    return node_list.added_in(peer.node) == node_list.version and are_pending == {True}


def _overridden(view: View) -> bool:
    return any(entry.flags & MemberFlags.OVERRIDE for entry in view.entries.values())


def _vouched(view: View) -> set[int]:
    """Return the nodes of which an operator has said that they are off."""
    said = (Proposal.decode(entry.announcements.get(PROPOSAL, b"")) for entry in view.entries.values())
    return {node for proposal in said if proposal is not None for node in proposal.off}


def _enough(votes: dict[int, int], nodes: Collection[int], quorum: QuorumConfig) -> bool:
    have, of = sum(votes.get(node, 0) for node in nodes), sum(votes.values())
    breaker = min((node for node in votes if votes[node]), default=0)
    return 2 * have > of or (2 * have == of and quorum.auto_tie_breaker and breaker in nodes)


def _clusters(view: View) -> set[int]:
    """Return the ids of the clusters that members have certainly been in."""
    return {entry.cluster_id for entry in view.entries.values() if not entry.flags & MemberFlags.UNSURE} - {0}


def _files_differ(view: View, node_list: NodeList) -> bool:
    """True if the members go by their files, and these have other nodes or another ``[quorum]``."""
    entries = view.entries.values()
    policies = {entry.policy for entry in entries} if node_list.settings is None else ()
    return len(policies) > 1 or any(entry.differs for entry in entries)


def _nodes_of(node_list: NodeList) -> NodeList:
    """Return the list without the settings and the word that go with it."""
    return replace(node_list, settings=None, files=None, word=None)
