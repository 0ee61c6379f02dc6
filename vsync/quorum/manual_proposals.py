"""Policy ``manual``: when a view takes a new word, and which nodes are kept out of the ring. Pure.

A proposal becomes the word in the first view that is primary by it (``vsync.quorum.manual``). Until then it is
stored nowhere, so a word that names a dead node cannot block the cluster. That view may have members that are not
named: their votes may be needed, and they learn the word there. They are *guests*, and the view ends after one
round of the token.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from vsync.quorum.manual import invited, names, proposals, word_of
from vsync.quorum.policy import MemberFlags, evaluate, newest_primary
from vsync.types.manual_membership import PROPOSAL, Proposal, Word
from vsync.types.node_list import NodeList
from vsync.types.views import Entry


def count_by_word(entries: Mapping[int, Entry], word: Word) -> dict[int, Entry]:
    """Return the entries as they count by the first proposal that can follow ``word``, or else by ``word``."""
    for proposal in proposals(entries, word.number + 1):
        if not objection(entries, proposal):
            return _with_word(entries, proposal.word)
    return _with_word(entries, word)


def objection(entries: Mapping[int, Entry], proposal: Proposal) -> str:
    """Return why a view with these entries cannot take the proposal, or nothing if it can."""
    node_list, named = _node_list(entries), set(proposal.word.nodes)
    if running := set(proposal.off) & set(entries):
        return f"these nodes were declared powered off, but are members: {names(node_list, running)}"
    if (keepers := _keepers(entries)) and not keepers & named:
        return f"the list must include one of the nodes with the newest lock table: {names(node_list, keepers)}"
    if away := named - (set(entries) & set(node_list.nodes)):
        return f"these nodes have not joined: {names(node_list, away)}"
    said = {PROPOSAL: proposal.encode()}
    proposing = {
        node: replace(each, announcements={**each.announcements, **said}) for node, each in entries.items()
    }
    result = evaluate(_with_word(proposing, proposal.word))
    return "" if result.primary else result.why


def left_out(entries: Mapping[int, Entry]) -> frozenset[int]:
    """Return the nodes that the members of this view do not take in. A view that is not primary takes all."""
    word = word_of(entries)
    if word is None or not evaluate(entries).primary:
        return frozenset()
    return frozenset(_node_list(entries).nodes) - set(word.nodes) - invited(entries, word)


def _keepers(entries: Mapping[int, Entry]) -> set[int]:
    """Return the named members that have the state of the newest primary view."""
    newest, word = newest_primary(entries.values()), word_of(entries)
    named = {node: entry for node, entry in entries.items() if word is not None and node in word.nodes}
    lacks = MemberFlags.WAITING | MemberFlags.NO_STATE
    return {n for n, entry in named.items() if entry.last_primary == newest and not entry.flags & lacks}


def _with_word(entries: Mapping[int, Entry], word: Word) -> dict[int, Entry]:
    node_list = replace(_node_list(entries), word=word)
    votes = {node: votes for node, votes in node_list.votes.items() if node in word.nodes}
    return {
        node: replace(entry, node_list=node_list, votes=votes.get(node, 0), expected_votes=sum(votes.values()))
        for node, entry in entries.items()
    }


def _node_list(entries: Mapping[int, Entry]) -> NodeList:
    return next(entry.node_list for entry in entries.values() if entry.node_list is not None)
