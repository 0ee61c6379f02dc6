"""Copies and their stamps, and which copy continues after a service has lost its state (rule 4).

All members decide alike, from what each has announced in the commit token.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, PAIR, either, unpacked
from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.policy import MemberFlags, PolicyFlags, eligible, is_founder, known_cluster_id, newest_primary
from vsync.types.views import NO_RING, RingId, View
from vsync.wire.versions import RELEASE_ASIDE, TRUSTS_ONE_OF_TWO

#: Why the rows may lack confirmed changes.
DISKS_LOST, OVERRIDDEN, NOT_BINDING = "disks_lost", "overridden", "not_binding"
STAMP_SHAPE = either(None, (PAIR, COUNT, bool))

_ANNOUNCEMENT = (STAMP_SHAPE, bool, bool, either(None, PAIR), STAMP_SHAPE, COUNT)
_NO_GUARANTEE = PolicyFlags.TWO_NODE | PolicyFlags.NONE  # their quorums need not share a node


class Stamp(NamedTuple):
    """Identifies the rows of a copy. A higher stamp is newer."""

    view: RingId
    position: int
    #: False if programs were told of changes that no disk had: beside a node without stores, or after a backup.
    is_binding: bool = True

    @classmethod
    def of(cls, fields: tuple[tuple[int, int], int, bool] | None) -> Stamp | None:
        """Return the stamp for a value that fits ``STAMP_SHAPE``."""
        return None if fields is None else cls(RingId(*fields[0]), *fields[1:])


EMPTY = Stamp(NO_RING, 0)  #: Of a state directory from before the stores, which has confirmed nothing.


@dataclass(slots=True)
class Copy:
    """What a node finds on its disk. Without a stamp it has no copy, and must not count as an empty one."""

    stamp: Stamp | None = None
    rows: dict[bytes, bytes] = field(default_factory=dict)
    is_new: bool = True  #: This disk has never had a stamp. False if its file was lost.
    blocks: Collection[bytes] = ()  #: The keys of the blocks on the disk.


class Announcement(NamedTuple):
    """What a member writes into the commit token."""

    stamp: Stamp | None
    is_new: bool
    has_disk: bool
    #: For a disk without a stamp: a primary view in which it has been. It has reported nothing since, and any copy
    #: of that view or a later one has all that its predecessor had. Beside such a copy, it counts as one.
    blank_since: RingId | None = None
    lacks: Stamp | None = None  #: For a damaged copy: where the newest block that it has lost was made.
    whole_since: int = 0  #: For a damaged copy: the number of the last view that continued it with a doubt.

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb(self)
        return packed


class Choice(NamedTuple):
    """The outcome of rule 4."""

    #: The one member whose copy continues; 0 if all begin without rows. Another member with the same stamp would
    #: not do: it may have newer rows by now than it has announced.
    source: int = 0
    waits: bool = False  #: Nobody has the state until more nodes come.
    doubt: str = ""  #: Why confirmed changes may be missing.


def announcements(view: View, key: int) -> dict[int, Announcement]:
    """Return what the members have announced. One without a valid announcement is missing."""
    found = {}
    for node, entry in sorted(view.entries.items()):
        try:
            row = unpacked(entry.announcements.get(key, b""), _ANNOUNCEMENT)
        except ValueError:
            continue
        stamp, is_new, has_disk, blank, lacks, whole_since = row
        blank_since = blank and RingId(*blank)
        found[node] = Announcement(Stamp.of(stamp), is_new, has_disk, blank_since, Stamp.of(lacks), whole_since)
    return found


def all_store(view: View, key: int) -> bool:
    """False if a member has no valid announcement. Nothing can be chosen or confirmed then."""
    return len(announcements(view, key)) == len(view.entries)


def without_disks(view: View, key: int, counts_single: bool = False) -> list[int]:
    """Return the members without a state directory, if the other nodes are no majority.

    The only node of a cluster is returned only with ``counts_single``.
    """
    nodes = [node for node, each in announcements(view, key).items() if not each.has_disk]
    entries = view.entries.values()
    counts = counts_single or any(entry.nodes > 1 for entry in entries)
    votes = sum(view.entries[node].votes for node in nodes)
    return nodes if counts and 2 * votes >= max(entry.expected_votes for entry in entries) else []


def has_guarantee(view: View) -> bool:
    """False under the policies that continue with the newest copy, even if that may lack confirmed changes."""
    return not any(entry.policy & _NO_GUARANTEE for entry in view.entries.values())


def is_quorum(view: View, nodes: Collection[int]) -> bool:
    """True if reports of these members confirm a change. After an override the members may be no majority."""
    votes = {node: entry.votes for node, entry in view.entries.items()}
    voters = [node for node in votes if votes[node]] or list(votes)
    return all(node in nodes for node in voters) or _is_majority(view, nodes, votes)


def choose(view: View, key: int, excuses_diskless: bool = True) -> Choice:
    """Decide for a primary view into which no member brings the state."""
    if not all_store(view, key):
        return Choice()
    said, entries = announcements(view, key), view.entries.values()
    stamps = {node: each.stamp for node, each in said.items() if each.stamp is not None}
    best = max(stamps.values(), default=EMPTY)
    source = 0 if best == EMPTY else min(node for node in stamps if stamps[node] == best)
    policy = next(iter(entries)).policy
    if (excuses_diskless and without_disks(view, key)) or policy & _NO_GUARANTEE:
        return Choice(source)
    # A founder's new disk has missed nothing, whereas that of a replaced node has missed all that its former had.
    voters = [entry.member.node for entry in eligible(entries)]
    copies = [node for node in voters if node in stamps or (said[node].is_new and is_founder(view.entries[node]))]
    copies += [
        node for node in voters if node not in copies and NO_RING < (said[node].blank_since or NO_RING) <= best.view
    ]
    is_half_enough = _is_running_half(view, copies, best) or _is_survivor_of_two(view, stamps)
    if not voters or _have_all_changes(view, copies, best) or is_half_enough:
        return Choice(source, doubt="" if best.is_binding else NOT_BINDING)
    if _are_all_voters(view, view.entries):
        # After a failed attempt to found the cluster, nobody knows of a view or of a copy, as at its first start.
        is_first = not known_cluster_id(entries) and all(each.is_new and not each.stamp for each in said.values())
        return Choice(source, doubt="" if is_first else DISKS_LOST)
    if view.quorum.by_operator or policy & PolicyFlags.MANUAL:
        return Choice(source, doubt=OVERRIDDEN)
    return Choice(waits=True) if view.quorum.chained else Choice(source, doubt=DISKS_LOST)


def newest_usable(view: View, key: int) -> Stamp:
    """Return the highest stamp, unless its copies have lost a block that no intact copy has ever had.

    Waiting for that block would stop the store forever. If the intact copies alone have all confirmed changes, then
    the block was not confirmed, and the newest of them continues.
    """
    said, entries = announcements(view, key), view.entries.values()
    best = max((each.stamp or EMPTY for each in said.values()), default=EMPTY)
    intact = {node: each.stamp for node, each in said.items() if each.stamp and not each.lacks}
    other = max(intact.values(), default=EMPTY)
    if any(each.stamp == best and (each.lacks or EMPTY) <= other for each in said.values()):
        return best
    if any(each.whole_since > other.view.seq for each in said.values()):
        return best  # they may have missed an override, after which a minority has confirmed changes
    is_proof = other != EMPTY and other.is_binding and has_guarantee(view)
    copies = [entry.member.node for entry in eligible(entries) if entry.member.node in intact]
    return other if is_proof and copies and _have_all_changes(view, copies, other) else best


def doubt_of_saved(view: View, key: int) -> str:
    """Return why a state that a member has saved at its stop may lack confirmed changes; empty if it has all.

    Under ``manual`` an operator may let half of the voters continue. The other half may have done so meanwhile.
    """
    is_manual = any(entry.policy & PolicyFlags.MANUAL for entry in view.entries.values())
    return OVERRIDDEN if is_manual and view.quorum.by_operator and all_store(view, key) else ""


def _have_all_changes(view: View, copies: Collection[int], best: Stamp) -> bool:
    entries = view.entries.values()
    if _are_all_voters(view, copies):
        return True
    if not any(entry.policy & PolicyFlags.LAST_MAN_STANDING for entry in entries):
        return _is_majority(view, copies, {node: entry.votes for node, entry in view.entries.items()})
    if all(map(is_founder, founders := eligible(entries))):  # no earlier view has confirmed anything
        return all(_is_majority(view, copies, dict(base)) for entry in founders for _, base in entry.voter_sets)
    # Each view has other voters. A copy of the newest one has all that earlier views have confirmed.
    voters = next((dict(base) for entry in entries for ring, base in entry.voter_sets if ring == best.view), {})
    return best.view == newest_primary(entries) and _is_majority(view, copies, voters)


def _is_running_half(view: View, copies: Collection[int], best: Stamp) -> bool:
    """Under ``manual``, half of the voters of the newest view share a node with each of its quorums.

    The other half cannot have continued meanwhile if one of them has been running since, and so was never off.
    """
    entries = [view.entries[node] for node in copies]
    voters = next((dict(base) for entry in entries for ring, base in entry.voter_sets if ring == best.view), {})
    return (
        view.quorum.chained
        and best.view == newest_primary(view.entries.values())
        and any(entry.policy & PolicyFlags.MANUAL and not entry.flags & MemberFlags.WAITING for entry in entries)
        and 2 * sum(voters.get(node, 0) for node in copies) >= sum(voters.values()) > 0
    )


def _is_survivor_of_two(view: View, stamps: Mapping[int, Stamp]) -> bool:
    """True if one of two voters has a copy of the newest view, and the other could confirm nothing without it.

    The survivor must have been running since. While it was off, an operator may have let the other one continue.
    """
    entries = view.entries.values()
    votes = {node: entry.votes for node, entry in view.entries.items() if entry.votes}
    if len(votes) != 2 or not _are_all_voters(view, votes):
        return False
    if any(entry.announcements.get(RELEASE_ASIDE, b"") < TRUSTS_ONE_OF_TWO for entry in entries):
        return False
    if any(entry.also or entry.policy & PolicyFlags.MANUAL for entry in entries):
        return False  # other votes may count
    for entry in eligible(entries):
        node, stamp = entry.member.node, stamps.get(entry.member.node, EMPTY)
        had_these_votes = [{n: v for n, v in base if v} for _, base in entry.voter_sets] == [votes]
        is_needed = node in votes and not _is_majority(view, votes.keys() - {node}, votes)
        is_running = not entry.flags & MemberFlags.WAITING
        if had_these_votes and is_needed and is_running and stamp.view == newest_primary(entries):
            return True
    return False


def _are_all_voters(view: View, nodes: Collection[int]) -> bool:
    """Under ``manual`` the view counts only the named nodes, but others may have confirmed changes before."""
    node_list = node_list_of(view.entries)
    if node_list is not None and node_list.word is not None:
        return all(node in nodes for node, votes in node_list.votes.items() if votes)
    expected = max(entry.expected_votes for entry in view.entries.values())
    return sum(view.entries[node].votes for node in nodes) >= expected


def _is_majority(view: View, nodes: Collection[int], votes: Mapping[int, int]) -> bool:
    """Count like the view's policy: ``last_man_standing`` among ``votes``, and the others among all nodes."""
    entry = max(view.entries.values(), key=lambda each: each.expected_votes)
    total, first = entry.expected_votes, entry.first
    if entry.policy & PolicyFlags.LAST_MAN_STANDING:
        total, first = sum(votes.values()), min((node for node in votes if votes[node]), default=0)
    breaks_tie = bool(entry.policy & PolicyFlags.AUTO_TIE_BREAKER) and first in nodes
    return 2 * sum(votes.get(node, 0) for node in nodes) + breaks_tie > total
