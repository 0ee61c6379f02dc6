"""What a primary view does without an operator: it admits hosts, and removes dead and stopped nodes. No I/O.

Each function returns the next change, or ``None`` if there is nothing to do. A change takes effect only if the node
list is still the one from which it was made (``vsync.cluster.management.changes``). So whatever a function has
checked still holds at the change's place in the agreed order.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from itertools import count
from typing import Any

from vsync.cluster.keystore.autopilot import Autopilot, Identity, Stopping
from vsync.cluster.keystore.contents import Invited, KeyStore
from vsync.cluster.management.autopilot import non_voters
from vsync.cluster.management.autopilot.greetings import Verdict
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.invited_hosts import admit, check_quorum_lasts, invited
from vsync.cluster.management.own_node import Standing
from vsync.errors import RequestFailed
from vsync.quorum.due_votes import Due
from vsync.quorum.node_changes import Change, overlap
from vsync.transport.cluster_key import ClusterKey
from vsync.types.node_list import NodeList, Peer

MOST_RETIRED = 1000  #: the hosts of earlier ones need an operator, like those that an operator has removed
ENTRY_VALID_S = 3600  #: for about this time, a host that repeats its request gets the same node
#: The end of that time is rounded down to this. Attempts that keep failing then make the same draft, and do not
#: fill the members' disks, which keep each draft until a change succeeds.
_EXPIRY_STEP_S = 600
_NUMBER_BYTES = 8  #: the numbers of invitations are shorter
_LONGEST_STEM = 56  #: of a name, so that a suffix fits


def entry_number(host: bytes) -> bytes:
    """Return the number of the invitation that stands for this host's entry."""
    return hashlib.sha256(host).digest()[:_NUMBER_BYTES]


def free_name(name: str, peers: Iterable[Peer]) -> str:
    """Return the name, with a suffix if one of these nodes has it already."""
    taken = {peer.name for peer in peers}
    names = (f"{name[:_LONGEST_STEM]}-{number}" if number > 1 else name for number in count(1))
    return next(each for each in names if each not in taken)


def _is_listed(node_list: NodeList, who: Identity) -> bool:
    return node_list.added_in(who.node) == who.added


def _identity(node_list: NodeList, node: int) -> Identity:
    return Identity(node, node_list.added_in(node) or 0)


def _with(store: KeyStore, **news: Any) -> KeyStore:
    assert store.autopilot is not None
    return replace(store, autopilot=replace(store.autopilot, **news))


def _retiring(store: KeyStore, who: Identity) -> KeyStore:
    assert store.autopilot is not None
    return _with(store, retired=(*store.autopilot.retired, who)[-MOST_RETIRED:])


def _without_resignation(node_list: NodeList, store: KeyStore, who: Identity) -> KeyStore:
    """Let a node get the vote back that it has given up, if it has done so."""
    rows = store.autopilot.stopping if store.autopilot else ()
    rest = tuple(row for row in rows if not (row.who == who and row.resigned))
    again = () if rest == rows or non_voters.never_votes(node_list, store, who) else (Due(*who, 0, 1),)
    return replace(_with(store, stopping=rest), due=(*store.due, *again))


def configured(
    before: Autopilot,
    secret: ClusterKey | None,
    revoke: bool,
    expect: int | None,
    remove_after_ms: int | None,
    voters: int | None = None,
) -> Autopilot:
    """Return the settings with these values. A new secret revokes the previous one. Raises ``RequestFailed``."""
    after = replace(
        before,
        expect=before.expect if expect is None else expect,
        remove_after_ms=before.remove_after_ms if remove_after_ms is None else remove_after_ms,
    )
    if voters is not None and voters != before.voters:
        after = replace(after, voters=voters, manual=())
    if secret and secret.fingerprint in before.revoked:
        raise RequestFailed("invalid", "this join secret has been revoked; create a new one")
    if revoke or (secret and secret != before.secret):
        former = (before.secret.fingerprint,) if before.secret else ()
        after = replace(after, secret=secret, revoked=(*before.revoked, *former))
    return after


# ---------------------------------------------------------------- admission


def verdict(node_list: NodeList, store: KeyStore, host: bytes, was: Identity) -> Verdict:
    """Return what a primary view tells a host whose disk has the node ``was``. Its id is 0 if there is none."""
    if _is_listed(node_list, was):
        return Verdict.LISTED
    is_retired = store.autopilot is not None and was in store.autopilot.retired
    has_entered = invited(store, entry_number(host)) is not None  # but has not written its new node yet
    return Verdict.MAY_ENTER if not was.node or is_retired or has_entered else Verdict.REMOVED


def enter(standing: Standing, store: KeyStore, cluster: str, host: Mapping[str, Any], now: float) -> Draft | None:
    """Return the change that admits a host which knows the join secret. Raises ``RequestFailed``.

    The host is treated as if it had an invitation. It takes the place of an absent node that has its address, or
    else of its own former node. A replacement retires the old disk, and has no vote until it is a member.
    A host never votes if it says so with ``no_vote``, or if its former node never did. Otherwise, a new disk takes
    after the node that it replaces.
    """
    node_list, number, was = standing.node_list, entry_number(host["host"]), Identity(*host["was"])
    if host["cluster"] != store.cluster or verdict(node_list, store, host["host"], was) is Verdict.REMOVED:
        raise RequestFailed("refused", "this host's node was removed or replaced; run vsync leave first")
    if node_list.word is not None:
        raise RequestFailed("refused", "under policy manual no host becomes a member automatically")
    if store.changes_key:
        raise RequestFailed("busy", "a key rotation is in progress; if it has stopped, run vsync keys rotate")
    has_option = bool(host.get("no_vote"))
    never_votes = has_option or non_voters.never_votes(node_list, store, was)
    row = invited(store, number)
    is_repeated = row is not None and now < row.expires and _is_listed(node_list, Identity(row.node, row.added))
    at_address = next((peer.node for peer in node_list.peers if set(peer.addresses) & set(host["addresses"])), 0)
    is_used_by_clone = row is not None and row.node in standing.present and row.node != at_address
    if row is not None and is_repeated and at_address in (0, row.node) and not is_used_by_clone:
        replaces = row.node
    else:
        replaces = at_address or (was.node if _is_listed(node_list, was) else 0)
        others = [each for each in store.invitations if each.number != number and not _is_old_entry(each, now)]
        expires = int(now) // _EXPIRY_STEP_S * _EXPIRY_STEP_S + ENTRY_VALID_S
        store = replace(store, invitations=(*others, Invited(number, expires, replaces)))
    if replaces:
        old = _identity(node_list, replaces)
        store = _without_resignation(node_list, non_voters.noted(node_list, store, old), old)
        store = _retiring(store, old)  # its disk, or a copy of it, may return at another address
    name = free_name(host["name"], (peer for peer in node_list.peers if peer.node != replaces))
    try:
        check_quorum_lasts(standing, replaces)
    except RequestFailed:  # its remedy is for invitations, and would remove hosts that have just rejoined
        remedy = "run vsync check there, and remove the nodes that it names"
        raise RequestFailed("refused", f"its quorum is overridden; {remedy}") from None
    draft = admit(standing, store, cluster, {**host, "number": number, "name": name, "was": 0}, now)
    if draft and never_votes:
        return non_voters.entry_without_vote(node_list, store, draft, has_option)
    return non_voters.entry_with_vote(node_list, draft) if draft and was.node else draft


def _is_old_entry(row: Invited, now: float) -> bool:
    return len(row.number) == _NUMBER_BYTES and now >= row.expires


# ---------------------------------------------------------------- graceful stops


def stopping_members(standing: Standing, store: KeyStore) -> dict[int, Stopping]:
    """Return by node the announcements of those processes that are still members."""
    rows = store.autopilot.stopping if store.autopilot else ()
    return {row.who.node: row for row in rows if (row.who.node, row.incarnation) in standing.processes}


def has_resigned(standing: Standing, store: KeyStore, node: int) -> bool:
    """True if the cluster will remove this member as soon as it has stopped."""
    row = stopping_members(standing, store).get(node)
    return row is not None and row.resigned


def announce_stop(standing: Standing, store: KeyStore, node: int, leaves: bool = True) -> Draft | None:
    """Tell the other members that this one is stopping, unless the cluster is too small for anybody to leave.

    A node that stays in the cluster does so only if it may need a standby, so that other stops are not delayed.
    """
    if not leaves and not may_need_standby(standing, store, node):
        return None
    autopilot, node_list = store.autopilot, standing.node_list
    if autopilot is None or node_list.word is not None or node in stopping_members(standing, store):
        return None
    is_smallest = len(node_list.peers) <= autopilot.least_voters
    if is_smallest or any(row.who.node == node for row in autopilot.stopping if row.resigned):
        return None
    row = Stopping(_identity(node_list, node), dict(standing.processes)[node])
    return Draft(_with(store, stopping=(*(each for each in autopilot.stopping if each.who.node != node), row)))


class Announcements:
    """The stops of which a stopping member has heard. Times are in seconds."""

    def __init__(self, node: int, settle_time: float) -> None:
        self._node, self._settle_time = node, settle_time
        self._known: set[int] = set()
        self._settled_at = 0.0

    def have_settled(self, standing: Standing, store: KeyStore, now: float) -> bool:
        """True if no further stop has been announced for the settle time, or if this member has announced none."""
        stopping = stopping_members(standing, store)
        if self._node in stopping and not self._known.issuperset(stopping):
            self._settled_at = now + self._settle_time
        self._known.update(stopping)
        return now >= self._settled_at

    def is_turn(self, standing: Standing, store: KeyStore, now: float) -> bool:
        """True if this member is to decide now. Members resign in the order of their ids, so no changes collide."""
        undecided = stopping_members(standing, store).keys() - standing.stopping
        earlier = [node for node in undecided if node < self._node and self._node in undecided]
        return self.have_settled(standing, store, now) and not any(
            resign(standing, store, node) for node in earlier
        )


def resign(standing: Standing, store: KeyStore, node: int) -> Draft | None:
    """Take the vote of a member that has announced its stop, if enough voters are members and are not stopping.

    If they are too few, and would have no quorum, standbys get votes first.
    """
    stopping, votes = stopping_members(standing, store), standing.node_list.votes
    if store.autopilot is None or node not in stopping or stopping[node].resigned:
        return None
    staying = [peer for peer in standing.members if peer.votes and peer.node not in stopping]
    needs_several_changes = votes[node] > 1
    if len(staying) < store.autopilot.least_voters or needs_several_changes:
        return _vote_for_standby(standing, store, stopping, resigns=True) if votes[node] else None
    rows = tuple(row._replace(resigned=True) if row == stopping[node] else row for row in store.autopilot.stopping)
    store = non_voters.noted(standing.node_list, store.updated(standing.node_list), stopping[node].who)
    due = tuple(each for each in store.due if each.node != node)
    return Draft(
        replace(_with(store, stopping=rows), due=due), Change("set", node, votes=0) if votes[node] else None
    )


def may_need_standby(standing: Standing, store: KeyStore, node: int) -> bool:
    """True if this member's stop would end the quorum, as far as it knows now, and standbys can prevent that."""
    stopping, has_vote = {node, *stopping_members(standing, store)}, bool(standing.node_list.votes.get(node))
    return has_vote and _vote_for_standby(standing, store, stopping, resigns=False) is not None


def keep_quorum(standing: Standing, store: KeyStore, node: int) -> Draft | None:
    """As ``resign``, for a member that stays in the cluster: it keeps its vote."""
    stopping = stopping_members(standing, store)
    return _vote_for_standby(standing, store, stopping, resigns=False) if node in stopping else None


def _vote_for_standby(
    standing: Standing, store: KeyStore, stopping: Collection[int], resigns: bool
) -> Draft | None:
    """A handover would come too late. The standby may become necessary, but the stops would be fatal otherwise.

    A stop that leaves a quorum behind moves no vote, so a restart does not pass it to a short-lived host. Neither
    does a stop that ends the quorum in any case, because more hosts would then have to return.
    """
    store, votes = store.updated(standing.node_list), standing.node_list.votes
    if store.autopilot is None or not store.autopilot.voters or standing.overridden or standing.node_list.word:
        return None
    staying = {node: votes.get(node, 0) for node in standing.present if node not in (*stopping, *standing.stopping)}
    waiting = sorted(each for each in store.due if each.node in staying and (each.has, each.gets) == (0, 1))
    extra = [each for each in store.due if each.node not in staying and each.gets < each.has]  # of a handover
    margin = 2 * sum(staying.values()) - sum(votes.values())  # each step raises it by one
    reaches_quorum = margin + len(waiting) + len(extra) > 0
    allows_resigning = sum(map(bool, staying.values())) + len(waiting) >= store.autopilot.least_voters
    are_enough = reaches_quorum or (resigns and allows_resigning and bool(waiting))
    if not are_enough or margin > 0:
        return None
    first = (*waiting, *extra)[0]
    due = tuple(each for each in store.due if each != first)
    return Draft(replace(store, due=due), Change("set", first.node, votes=first.gets))


# ---------------------------------------------------------------- removal


class Absences:
    """For how long each node has been absent from this member's primary views. Times are in ms.

    Time without a quorum does not count. After an outage, each node therefore has the full time to return.
    """

    def __init__(self) -> None:
        self._since: dict[Identity, int] = {}

    def observe(self, node_list: NodeList, present: Collection[int], is_primary: bool, now: int) -> None:
        """Call this with every regular view. Other threads may call ``longer_than`` meanwhile."""
        absent = [_identity(node_list, node) for node in node_list.nodes if node not in present]
        self._since = {who: self._since.get(who, now) for who in absent if is_primary}

    def longer_than(self, time: int, now: int) -> list[Identity]:
        """Return the nodes that have been absent for this time, those with the longest absence first."""
        return [who for since, who in sorted((s, who) for who, s in self._since.items()) if now - since >= time]


def next_duty(standing: Standing, store: KeyStore, absences: Absences, now: int) -> Draft | None:
    """Return the next removal, or the end of a resignation. The member with the lowest id proposes it."""
    autopilot, node_list = store.autopilot, standing.node_list
    if autopilot is None or node_list.word is not None:
        return None
    resigned = [row for row in autopilot.stopping if row.resigned and _is_listed(node_list, row.who)]
    for row in resigned:
        has_restarted = row.who.node in standing.present and row.who.node not in stopping_members(standing, store)
        if has_restarted:
            return Draft(_without_resignation(node_list, store, row.who))
    dead = absences.longer_than(autopilot.remove_after_ms, now) if autopilot.remove_after_ms else []
    for who in (*(row.who for row in resigned), *dead):
        if _may_remove(standing, who, autopilot.least_voters):
            store = non_voters.noted(node_list, store, who)
            rest = tuple(row for row in autopilot.stopping if row.who != who and _is_listed(node_list, row.who))
            return Draft(_retiring(_with(store, stopping=rest), who), Change("remove", who.node))
    return None


def _may_remove(standing: Standing, who: Identity, least_voters: int) -> bool:
    """An overridden view may be a minority, so it leaves all removals to the operator."""
    votes = standing.node_list.votes
    if not _is_listed(standing.node_list, who) or who.node in standing.present or standing.overridden:
        return False
    if not _is_removable_at_once(standing.node_list, who.node):  # the refusal would hold up all other removals
        return False
    other_voters = sum(1 for node, count in votes.items() if count and node != who.node)
    return not votes[who.node] or other_voters >= least_voters


def _is_removable_at_once(node_list: NodeList, node: int) -> bool:
    """Usually false for a node with several votes, and for any voter under ``auto_tie_breaker``."""
    breaks_ties = node_list.settings is not None and node_list.settings.quorum.auto_tie_breaker
    return overlap(node_list, node_list.without(node), breaks_ties)
