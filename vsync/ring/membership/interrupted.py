"""Views whose installation was interrupted.

When a ring breaks at the end of recovery, one member may have installed the new view and acted in it while another
has not. So each member says in its next commit entries how far it came with this *pending view*: *recovered* or
*not recovered*. A view is installed only after every member has completed recovery. So a single "not recovered"
proves that no member has installed the view:

* If a member that is present says so, the view is *discarded*, as if it had never been.
* Otherwise it is *confirmed*. The members that recovered it install it first, and come into the new ring from
  there, together with members that worked in it. What was sent there they get by recovery, like any member.

Only views that would be primary can be pending, because in others no member acts. If a member names a pending view
that builds on another one, both are confirmed or discarded together.

A crash may come at any point. So pending views are on disk before the commit token leaves, and stay there until
they are confirmed or discarded, however many follow. A node that crashed does not know how far it came, so it says
"recovered" for all that it has stored. It has lost the messages, and only names the view as its last primary one. A
view that is not primary acts on nothing, so there such a pending view stays stored.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from vsync.quorum.counted_node_list import assign_votes, node_list_of
from vsync.quorum.policy import cluster_id_of, evaluate, known_cluster_id, voter_set_of
from vsync.ring.engine_state import EngineState, Forming
from vsync.ring.membership import node_lists
from vsync.ring.ordering.window import RingWindow
from vsync.ring.outputs import Configuration
from vsync.ring.state_record import PendingView
from vsync.types.node_list import NodeList
from vsync.types.views import NO_RING, Entry, Member, RingId
from vsync.wire.membership_frames import Commit, RecoveredView

MAX_NOT_RECOVERED = 16  #: views that a node remembers as not recovered; a forgotten one may be confirmed in error
MAX_PENDING = 16  #: pending views that a node remembers, so that a commit entry stays small


def pending_views(e: EngineState, token: Commit) -> tuple[PendingView, ...]:
    """Return what to store when accepting a commit token: all pending views, and this one if it may be primary.

    Whether it is primary is known in the second lap, and ``store_result`` corrects the guess then. Mostly the guess
    is right, which saves a write. If this node crashes before that, the other members say "not recovered", also
    those that the token has not reached (``note_never_committed``).
    """
    votes = e.node_list.votes
    voters = tuple((member.node, votes.get(member.node, 0)) for member in token.members)
    likely = e.record.cluster_id and e.config.quorum.policy in ("majority", "last_man_standing")
    if likely and 2 * sum(vote for _, vote in voters) > sum(votes.values()):
        view = PendingView(token.ring, e.record.cluster_id, voters, node_list=e.record.node_list)
        return _newest(e.record.pending_views, view)
    return e.record.pending_views


def store_result(e: EngineState, forming: Forming) -> None:
    """All entries are known: store whether this view would be primary before the commit token goes on."""
    ring, entries = forming.ring.id, entries_of(e, forming)
    others = tuple(view for view in e.record.pending_views if view.ring != ring)
    node_list = node_list_of(entries)
    node_lists.learn_from_entries(e, node_list, entries)
    if not evaluate(entries).primary or e.config.quorum.policy in ("two_node", "none"):
        if others != e.record.pending_views:  # after a crash the wrong guess would pass for a primary view
            e.record = replace(e.record, pending_views=others)
            e.persist(e.record.encode())
        return
    known = known_cluster_id(entries.values())
    view = PendingView(ring, cluster_id_of(ring, entries), voter_set_of(entries), known > 0, node_list)
    if known:
        e.info = replace(e.info, cluster_id=known)
    pending = _newest(others, view)
    if pending != e.record.pending_views:
        e.record = replace(e.record, pending_views=pending)
        e.persist(e.record.encode())


def _newest(views: tuple[PendingView, ...], more: PendingView) -> tuple[PendingView, ...]:
    return (*views, more)[-MAX_PENDING:]


def ring_lost(e: EngineState) -> None:
    """The ring that was being formed is lost: remember how far this member came."""
    forming = e.forming
    if forming is None:
        return
    if not forming.complete_visits:
        e.not_recovered = (*e.not_recovered, forming.ring.id)[-MAX_NOT_RECOVERED:]
        _forget(e, {forming.ring.id})
    elif evaluate(entries_of(e, forming)).primary:
        e.recovered = [*e.recovered, forming][-MAX_PENDING:]


def note_never_committed(e: EngineState, token: Commit) -> None:
    """Note as not recovered the views that earlier entries name, and whose commit token never reached this member.

    A node that crashed in the first lap names a view that the later members have never heard of. Confirming it
    would make their state look outdated. The token goes round by node id, so they read that entry before they write
    theirs.

    A false report could give a lock two holders, so the proof is the stored ring number, which only rises, and not
    the lists of views, which are cut. Call this before the number of ``token`` is stored. Only a process that is
    still in its last primary view reports: any other may have lost its disk, and the number with it.
    """
    if not NO_RING < e.ring.id == e.record.last_primary:
        return
    named = (view for entry in token.entries if entry for view in entry.recovered)
    missed = {view.ring for view in named if view.ring.seq > e.record.ring_seq and _has_this_node(e, view)}
    e.not_recovered = (*e.not_recovered, *sorted(missed - {*e.not_recovered}))[-MAX_NOT_RECOVERED:]


def _has_this_node(e: EngineState, view: RecoveredView) -> bool:
    """A view without this node may have been installed without its knowledge.

    In another cluster or node list, its id may mean another machine. Policy ``none`` has no cluster id.
    """
    entry = Entry(e.me, view.old_ring, *e.decode_payload(view.payload))
    voters = dict(entry.voter_sets).get(view.ring, ())
    same_ids = 0 != entry.cluster_id == e.record.cluster_id and (view.ring, e.node_list.digest) in entry.names
    return same_ids and e.me.node in dict(voters)


def _forget(e: EngineState, settled: set[RingId]) -> None:
    """Drop pending views, and the cluster that this node would have come into by one of them."""
    e.recovered = [forming for forming in e.recovered if forming.ring.id not in settled]
    pending = tuple(view for view in e.record.pending_views if view.ring not in settled)
    if pending != e.record.pending_views:
        e.record = replace(e.record, pending_views=pending)
        e.info = replace(e.info, cluster_id=e.record.cluster)


def recovered_views(e: EngineState) -> tuple[RecoveredView, ...]:
    """Return the pending views that this node has recovered, or may have recovered before a crash, the newest
    first.
    """
    made: list[RecoveredView] = []
    known = {forming.ring.id for forming in e.recovered}
    before = tuple(view for view in e.record.pending_views if view.ring not in known)
    for forming in reversed(e.recovered):
        ring, views = forming.ring, tuple(configuration(e, each, False) for each in chain(forming))
        made.append(_recovered(ring.id, ring, e.compose_payload(views, before)))
    for count in range(len(before), 0, -1):
        made.append(_recovered(before[count - 1].ring, e.ring, e.compose_payload((), before[:count])))
    return tuple(made)


def _recovered(view: RingId, ring: RingWindow, payload: bytes) -> RecoveredView:
    senders = tuple(sorted(ring.must_deliver_from))
    return RecoveredView(view, ring.id, ring.aru, ring.high, ring.stable, payload, senders)


def resolve(e: EngineState, forming: Forming) -> None:
    """All entries are known: decide which pending views are confirmed.

    A member with a confirmed view comes into the new ring from there, so its entry is replaced by what it says for
    that case.
    """
    discarded = {ring for entry in forming.entries.values() for ring in entry.not_recovered}
    for node, entry in sorted(forming.entries.items()):
        view = next((view for view in entry.recovered if view.ring not in discarded), None)
        if view is not None:
            forming.entries[node] = replace(
                entry,
                confirmed=view.ring,
                old_ring=view.old_ring,
                aru=view.aru,
                high=view.high,
                stable=view.stable,
                must_deliver_from=view.must_deliver_from,
                payload=view.payload,
            )
    own = forming.entries[e.me.node]
    forming.earlier = next((each for each in e.recovered if each.ring.id == own.confirmed), None)
    for view in own.recovered:
        e.log("attempt_resolved", ring=str(view.ring), real=view.ring not in discarded)
    # The member that did not recover a view may die while others still name the view: then this node must say so.
    learnt = [view.ring for view in reversed(own.recovered) if view.ring in discarded - {*e.not_recovered}]
    e.not_recovered = (*e.not_recovered, *learnt)[-MAX_NOT_RECOVERED:]
    _forget(e, discarded)


def view_installed(e: EngineState) -> None:
    """The new view is installed, after all confirmed ones: what this process recovered is settled."""
    _forget(e, {forming.ring.id for forming in e.recovered})


def chain(forming: Forming | None) -> Iterator[Forming]:
    """Return the views to install, the oldest first: the confirmed ones that this one builds on, then itself."""
    if forming is not None:
        yield from chain(forming.earlier)
        yield forming


def ring_before(e: EngineState, forming: Forming) -> RingWindow:
    """Return the ring that the members leave for this one."""
    return forming.earlier.ring if forming.earlier else e.ring


def recovered_node_lists(e: EngineState) -> list[NodeList | None]:
    """Return the node lists by which the recovered views were counted."""
    return [node_list_of(entries_of(e, each)) for forming in e.recovered for each in chain(forming)]


def entries_of(e: EngineState, forming: Forming) -> dict[int, Entry]:
    """Return the entries of a ring's members, with their payload read and the votes that count."""
    entries: dict[int, Entry] = {}
    for member in forming.ring.members:
        entry = forming.entries[member.node]
        entries[member.node] = Entry(member, entry.old_ring, *e.decode_payload(entry.payload))
    return assign_votes(entries, forming.node_lists)


def configuration(
    e: EngineState,
    forming: Forming,
    transitional: bool,
    old_members: tuple[Member, ...] = (),
    previous: RingId = NO_RING,
) -> Configuration:
    """Return the view of this ring for a member that comes from ring ``previous`` with ``old_members``."""
    new, together = forming.ring, frozenset(forming.transitional)
    return Configuration(
        id=new.id,
        members=forming.transitional if transitional else new.members,
        joined=() if transitional else tuple(m for m in new.members if m not in together),
        left=tuple(m for m in old_members if m not in together),
        transitional=transitional,
        reason=e.change.reason(),
        entries=entries_of(e, forming),
        previous=RingId(*previous),
    )
