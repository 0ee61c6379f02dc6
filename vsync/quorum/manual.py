"""Policy ``manual``: whether a view is primary by the word of its node list. Pure.

All nodes that the word names must be members, and only they have votes. The members also need a majority of the
word in force, and of every later word that may have come into force elsewhere. Without these majorities the
operator must vouch that *all* absent nodes are off: a word that no member knows may name any of them.

``vsync.quorum.manual_proposals`` says when a view takes a new word. ``docs/design/quorum.md`` has the reasons.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from vsync.types.manual_membership import PROPOSAL, Proposal, Word
from vsync.types.node_list import NodeList
from vsync.types.settings import FILE_SETTINGS, Settings
from vsync.types.status.problem import Problem
from vsync.types.views import Entry, QuorumResult, RingId, VoterSet


def word_of(entries: Mapping[int, Entry]) -> Word | None:
    """Return the word by which these entries have been counted; ``None`` under another policy."""
    node_list = next((entry.node_list for entry in entries.values()), None)
    return node_list.word if node_list is not None else None


def is_guest(entries: Mapping[int, Entry], node: int) -> bool:
    """True if there is a word, and it does not name this node."""
    word = word_of(entries)
    return word is not None and node not in word.nodes


def was_guest(entries: Mapping[int, Entry], node: int, ring: RingId) -> bool:
    """True if the members know that this node was in that primary view without being named, and still is not."""
    return is_guest(entries, node) and any(
        stored == ring and (node, 0) in base and entry.node_list is not None and entry.node_list.votes.get(node)
        for entry in entries.values()
        for stored, base in entry.voter_sets
    )


def proposals(entries: Mapping[int, Entry], number: int) -> list[Proposal]:
    """Return what the members propose as the word with this number, by ascending node."""
    said = (Proposal.decode(entries[node].announcements.get(PROPOSAL, b"")) for node in sorted(entries))
    return [each for each in said if each is not None and each.word.number == number]


def invited(entries: Mapping[int, Entry], word: Word) -> set[int]:
    """Return the nodes that a proposal would add to this word."""
    return {node for each in proposals(entries, word.number + 1) for node in each.word.nodes} - set(word.nodes)


def names(node_list: NodeList, nodes: Iterable[int]) -> str:
    """Return the names of these nodes as a command takes them."""
    return " ".join(peer.name if (peer := node_list.peer(node)) else str(node) for node in sorted(nodes))


def judge(
    entries: Mapping[int, Entry], voters: Collection[int], bases: Sequence[VoterSet], unlisted: Collection[int]
) -> QuorumResult:
    """Return whether the view is primary.

    ``voters``: the members that have stored a primary view. ``bases``: the votes of the last view that certainly
    was primary, and of all later ones that may have been. ``unlisted``: the members whose ids belong to other
    machines in the node list. Those machines are absent.
    """
    node_list, word = next(iter(entries.values())).node_list, word_of(entries)
    assert node_list is not None
    assert word is not None
    votes = sum(entry.votes for entry in entries.values()), max(entry.expected_votes for entry in entries.values())
    said = f"membership list {word.number} names {names(node_list, word.nodes)}"
    listed = set(entries) - set(unlisted)
    absent = set(node_list.nodes) - listed
    margin = min((_margin(base, voters) for base in bases), default=-1)
    if away := set(word.nodes) - set(entries):
        remedy, hint = _remedy(node_list, word, entries, margin > 0)
        return _unmet(votes, f"{said}; absent: {names(node_list, away)}", remedy, hint)
    if flaw := _flaw(node_list, word, entries):
        return QuorumResult.refused(*votes, Problem("word_unmet", f"{said}; {flaw}"))
    if margin > 0:
        return QuorumResult(True, *votes, said)
    off = {node for each in proposals(entries, word.number) if each.word == word for node in each.off}
    if not absent <= off:
        remedy, hint = _remedy(node_list, word, listed, False)
        return _unmet(votes, f"{said}; the members are not a majority of the previous list", remedy, hint)
    chained = margin == 0 or not voters  # with exactly half of the votes the others cannot have gone on either
    said += f"; an operator has declared these nodes powered off: {names(node_list, absent)}" if absent else ""
    said += "" if chained else "; all held locks are lost"
    return QuorumResult(True, *votes, said, chained, by_operator=True)


def _unmet(votes: tuple[int, int], cause: str, remedy: str, hint: str) -> QuorumResult:
    return QuorumResult(False, *votes, f"{cause}; {remedy}", problem=Problem("word_unmet", cause, hint or remedy))


def _margin(base: VoterSet, voters: Collection[int]) -> int:
    """Return how many votes the voters have more than the others."""
    return sum(votes if node in voters else -votes for node, votes in base)


def _flaw(node_list: NodeList, word: Word, entries: Mapping[int, Entry]) -> str:
    """Return why the named nodes cannot act although they are together, or nothing."""
    if not any(entry.votes for entry in entries.values()):
        return "none of them has a vote"
    if unfit := [node for node in word.nodes if not _knows_policy(entries[node])]:
        return (
            f'set [quorum] policy = "manual" in the configuration file of {names(node_list, unfit)}, and restart it'
        )
    if early := invited(entries, word) & set(entries):
        return f"a new membership list is pending, for which these nodes have joined: {names(node_list, early)}"
    return ""


def _knows_policy(entry: Entry) -> bool:
    """A new node with another policy in its file may run a release that cannot read a word."""
    if entry.last_primary.seq:
        return True
    file = Settings.decode(entry.announcements.get(FILE_SETTINGS, b""))
    return file is not None and file.quorum.policy == "manual"


def _remedy(node_list: NodeList, word: Word, members: Collection[int], majority: bool) -> tuple[str, str]:
    """Return the advice for the status and for errors, and perhaps another for ``vsync check``.

    Only the latter may offer ``--off``, because that command withholds it while another node shows signs of life.
    """
    here, absent = set(word.nodes) & set(members), set(node_list.nodes) - set(members)
    if not here:
        wanted = names(node_list, {*word.nodes, *members})
        return f"this node is not on the list: run vsync view set {wanted} on a listed node", ""
    command = f"vsync view set {names(node_list, here)}"
    if majority:
        return f"run {command}, or bring back the absent nodes", ""
    off = " ".join(f"--off {names(node_list, [node])}" for node in sorted(absent))
    others = "all other nodes, including any that were added while this one was away,"
    return (
        "bring back the absent nodes, or run vsync check for the alternatives",
        f"run vsync view on the other hosts; only if {others} are powered off: {command} {off}",
    )
