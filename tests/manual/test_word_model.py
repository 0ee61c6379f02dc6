"""All short histories of three nodes under policy manual, decided by the product's own rule.

A step is a view of any group of nodes, so every cut and merge is covered. An operator may propose any word there,
and may switch any absent nodes off and say so. These come back only to a member of the newest primary view. Any
members may crash before they install a view, and keep it as a pending one. Views that are not primary store
nothing, and so are no steps. The search is breadth first: a trace is a shortest one.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from functools import cache
from itertools import combinations, permutations
from typing import NamedTuple

import pytest

from tests.lab.mutant import Mutant
from vsync.core.commit_entry import compose, decode_payload
from vsync.quorum import manual, manual_proposals
from vsync.quorum.counted_node_list import assign_votes
from vsync.quorum.policy import MemberFlags, evaluate, voter_set_of
from vsync.ring.state_record import PendingView, StateRecord
from vsync.types.manual_membership import PROPOSAL, Proposal, Word
from vsync.types.node_list import NodeList, Peer
from vsync.types.views import NO_RING, ClusterConfig, Entry, Member, QuorumConfig, RingId

ALL = (1, 2, 3)
CONFIG = ClusterConfig("m", 1, tuple(Peer(n, f"n{n}", (f"h:{n}",)) for n in ALL), quorum=QuorumConfig("manual"))
LIST = NodeList.of_file(CONFIG.peers).agreed()


class Primary(NamedTuple):
    seq: int
    word: Word
    votes: tuple


class World(NamedTuple):
    disks: tuple  #: by node: its last primary view, and then its pending ones
    newest: Primary  #: that any node has installed
    off: frozenset
    crashes: int  #: views in which members may still crash


def subsets(nodes):
    return [some for size in range(len(nodes) + 1) for some in combinations(nodes, size)]


@cache
def entry_of(node, disk):
    """Return what the node writes into the commit token: its entry, and the node lists."""
    last, *pending = views = [
        PendingView(RingId(v.seq, 1), 7, v.votes, True, replace(LIST, word=v.word)) for v in disk
    ]
    record = StateRecord(0, tuple(pending), last.ring, 7, ((last.ring, last.voters),), last.node_list)
    flags = MemberFlags.WAITING if pending else MemberFlags(0)
    payload = compose(replace(CONFIG, node=node), record, last.node_list, flags, (), (), pending)
    return Entry(Member(node, 1), NO_RING, *decode_payload(payload)), {
        v.node_list.digest: v.node_list for v in views
    }


def primary_views(group, disks):
    """Return (word, votes, chained, off) of each primary view that this group can have."""
    made = [entry_of(node, disk) for node, disk in zip(group, disks, strict=True)]
    entries = {entry.member.node: entry for entry, _ in made}
    lists = {digest: each for _, known in made for digest, each in known.items()}
    number, found = manual.word_of(assign_votes(entries, lists)).number + 1, {}
    for off in subsets([node for node in ALL if node not in group]):
        for named in subsets(ALL):
            said = {PROPOSAL: Proposal(Word(number, named), off).encode()} if named else {}
            counted = assign_votes({**entries, group[0]: replace(entries[group[0]], announcements=said)}, lists)
            if (result := evaluate(counted)).primary:
                found.setdefault((manual.word_of(counted), voter_set_of(counted), result.chained), off)
    return [(*view, off) for view, off in found.items()]


def harm(world, group, word, chained, off):
    """Return what is wrong with this primary view, or nothing."""
    newest, known = world.newest, max(world.disks[node - 1][-1].seq for node in group)
    keepers = {node for node in newest.word.nodes if world.disks[node - 1] == (newest,)}
    if keepers == set(newest.word.nodes) and not keepers & {*group, *off, *world.off}:
        return "two primary views at once"
    if chained and known < newest.seq:
        return "an old lock table goes on"
    if known == newest.seq and keepers & set(group) and not keepers & set(word.nodes):
        return "the lock table is thrown away"
    return "" if set(word.nodes) <= set(group) else "a named node is left behind"


def ranked(disks, newest):
    """Only the order of the views matters, so histories that differ in numbers alone are one state."""
    views = sorted({newest, *(view for disk in disks for view in disk)})
    new = {view: Primary(rank, Word(rank, view.word.nodes), view.votes) for rank, view in enumerate(views, 1)}
    return tuple(tuple(new[view] for view in disk) for disk in disks), new[newest]


def renamed(world, order):
    """The rule treats all nodes alike, so one of the states that differ only in their ids is searched."""
    new = dict(zip(order, ALL, strict=True))

    def of(view):
        word = view.word._replace(nodes=tuple(sorted(new[node] for node in view.word.nodes)))
        return Primary(view.seq, word, tuple(sorted((new[node], votes) for node, votes in view.votes)))

    disks = tuple(tuple(map(of, world.disks[node - 1])) for node in order)
    return World(disks, of(world.newest), frozenset(new[node] for node in world.off), world.crashes)


def outcomes(world, group, view, off):
    """The members that do not crash install the view, or know that nobody has and forget it."""
    some = subsets(group)[1:] if world.crashes else []
    ends = [(crashed, rest) for crashed in some for rest in (set(group) - set(crashed), set())]
    for crashed, installed in [((), set(group)), *ends]:
        disks = tuple(
            (view,) if node in installed else (*disk, view) if node in crashed else disk
            for node, disk in zip(ALL, world.disks, strict=True)
        )
        newest = view if installed else world.newest
        yield (
            crashed,
            World(*ranked(disks, newest), world.off.union(off) - installed, world.crashes - bool(crashed)),
        )


def search(views, crashes):
    """Return the first harm, its trace, and the number of states."""
    first, decide = Primary(1, Word(1, ALL), tuple((node, 1) for node in ALL)), cache(primary_views)
    todo, seen = deque([(World(((first,),) * 3, first, frozenset(), crashes), ())]), set()
    while todo:
        world, trace = todo.popleft()
        informed = {node for node in ALL if world.newest in world.disks[node - 1]} - world.off
        for group in subsets(ALL)[1:]:
            if world.off & set(group) and not informed & set(group):
                continue
            for word, votes, chained, off in decide(group, tuple(world.disks[node - 1] for node in group)):
                step = f"{group}: {word}, off {off}"
                if what := harm(world, group, word, chained, off):
                    return what, (*trace, step), len(seen)
                view = Primary(len(trace) + 2, word, votes)
                for crashed, after in outcomes(world, group, view, off) if len(trace) + 1 < views else ():
                    if after not in seen:
                        todo.append((after, (*trace, f"{step}, crashed {crashed}")))
                        seen.update(renamed(after, order) for order in permutations(ALL))
    return "", (), len(seen)


@pytest.mark.long
@pytest.mark.parametrize(("views", "crashes"), [(3, 1), (100, 0)])
def test_no_history_does_harm(views, crashes):
    """Without crashes the search runs out of new states, so it covers histories of any length."""
    what, trace, states = search(views, crashes)
    assert not what, trace
    assert states > 100


WEAKER = {
    "all named are together, and no more": (manual.judge, "if margin > 0:", "if True:", "two primary views"),
    "half of the votes are enough": (manual.judge, "if margin > 0:", "if margin >= 0:", "two primary views"),
    "a majority of the last word only": (manual.judge, "in bases)", "in bases[:1])", "two primary|an old"),
    "a majority of the word in force only": (manual.judge, "in bases)", "in bases[-1:])", "two primary|an old"),
    "one node that is off is enough": (manual.judge, "not absent <= off", "not off", "two primary views"),
    "the table always goes on after off": (manual.judge, "margin == 0 or not voters", "True", "an old lock table"),
    "nobody with the table has to stay": (
        manual_proposals.objection,
        "not keepers & named",
        "False",
        "the lock table is",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("rule", WEAKER)
def test_a_weaker_rule_does_harm(rule):
    *change, expected = WEAKER[rule]
    with Mutant(rule, "manual", tuple(change)).alive():
        what, trace, _ = search(3, crashes=int(rule.startswith("a majority of")))
    assert what.startswith(tuple(expected.split("|"))), trace
