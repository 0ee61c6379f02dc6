"""Random histories of a managed cluster: disks outside the newest primary view never form another one.

Every disk keeps what it has stored, and an admitted host starts late or never. A replacement has the name and the
address of its predecessor, so that only versions tell them apart. Operators override nothing. A host that was
replaced before its first start tries every other view, but the members of the newest primary one refuse it.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from itertools import permutations, product
from types import SimpleNamespace

import pytest

from tests.mutation import fails_with, reverted
from vsync.errors import RequestFailed
from vsync.quorum import policy
from vsync.quorum.counted_node_list import assign_votes, node_list_of
from vsync.quorum.node_changes import Change, Situation, changed
from vsync.quorum.policy import ADMITTED_ASIDE, evaluate, policy_flags, voter_set_of
from vsync.ring.membership.node_lists import is_predecessor
from vsync.types.node_list import NodeList, Peer
from vsync.types.settings import FILE_SETTINGS, QuorumConfig, Settings
from vsync.types.timing import Timing
from vsync.types.views import NO_RING, Entry, Member, RingId

MOST_DISKS = 11
STEPS = 20


@dataclass(eq=False)
class Disk:
    node: int
    admitted_in: int
    node_list: NodeList  #: that of its file, until it has stored a view
    last_primary: RingId = NO_RING
    voter_sets: tuple = ()
    pending: int = 0
    is_due: bool = False  #: it is new, and will start soon

    def refuses(self, other):
        engine = SimpleNamespace(record=self, node_list=self.node_list)
        info = SimpleNamespace(last_primary=other.last_primary, node_list=other.node_list.version)
        return self.node == other.node or is_predecessor(engine, Member(other.node, 1), info)

    def __repr__(self):
        return f"{self.node}@{self.admitted_in} (list {self.node_list.version})"


def peer(node, votes):
    return Peer(node, f"n{node}", (f"10.0.0.{node}:7410",), votes)


class History:
    def __init__(self, seed, quorum):
        self.random, self.settings = random.Random(seed), Settings(Timing(), quorum)
        self.said = {FILE_SETTINGS: self.settings.encode()}
        self.kinds = self.random.choice(
            [["replace"], ["add", "replace", "replace"], ["add", "remove", "replace", "set"]]
        )
        votes = self.random.choice([[1], [1, 1], [1, 1, 1], [2, 2, 2]])
        file = NodeList.of_file(peer(node, each) for node, each in enumerate(votes, 1))
        self.disks = [Disk(node, 0, file) for node in file.nodes]
        self.log, self.ring, self.node_list, self.members = [], NO_RING, file, []
        assert self.install(self.disks[:])

    def count(self, disks):
        entries = {}
        for disk in disks:
            admitted = {ADMITTED_ASIDE: disk.admitted_in.to_bytes(8)} if disk.admitted_in else {}
            entries[disk.node] = Entry(
                Member(disk.node, 1),
                NO_RING,
                1,
                self.said | admitted,
                last_primary=disk.last_primary,
                cluster_id=7 if disk.last_primary.seq else 0,
                voter_sets=disk.voter_sets,
                policy=int(policy_flags(self.settings.quorum)),
                names=((disk.last_primary, disk.node_list.digest),),
                pending=disk.pending,
            )
        return assign_votes(entries, {disk.node_list.digest: disk.node_list for disk in disks})

    def is_primary(self, disks):
        meet = disks and not any(one.refuses(other) for one, other in permutations(disks, 2))
        return bool(meet) and evaluate(self.count(disks)).primary

    def listed(self, node_list):
        return [disk for disk in self.disks if node_list.added_in(disk.node) == disk.admitted_in]

    def install(self, disks):
        if not self.is_primary(disks):
            return False
        entries = self.count(disks)
        self.ring, self.node_list, self.members = RingId(self.ring.seq + 1, 1), node_list_of(entries), disks
        for disk in disks:
            disk.node_list, disk.last_primary, disk.pending, disk.is_due = self.node_list, self.ring, 0, False
            disk.voter_sets = ((self.ring, voter_set_of(entries)),)
        self.log.append(f"view {disks}")
        return True

    def regroup(self):
        """Perhaps stop a member, and perhaps start an absent disk, which is seldom an old one."""
        absent = [disk for disk in self.listed(self.node_list) if disk not in self.members]
        starting = [disk for disk in absent if self.random.random() < (0.6 if disk.is_due else 0.03)]
        stopping = self.random.choice(self.members) if self.random.random() < 0.5 else None
        if starting:
            self.install(self.members + starting)
        if stopping:
            self.install([disk for disk in self.members if disk is not stopping])

    def change(self):
        before, kind = self.node_list, self.random.choice(self.kinds)
        present = tuple(disk.node for disk in self.members)
        absent = [node for node in before.nodes if node not in present]
        node = self.random.choice(absent if absent and kind == "replace" else before.nodes)
        if kind == "add":
            node = max((*before.nodes, *before.removed_ids)) + 1
        new = peer(node, self.random.choice([0, 1, 1, 2]))
        keeps_votes = kind == "replace" and (before.votes[node] > 1 or new.votes)
        change = Change(kind, node, new.name, new.addresses, None if keeps_votes else new.votes)
        change = replace(change, key_store=before.version.to_bytes(16), stored_at=present)

        def stays(after):
            return self.is_primary([replace(d, node_list=after) for d in self.members if after.peer(d.node)])

        try:
            after = changed(before, change, Situation(present, stays, lone=self.settings.quorum.auto_tie_breaker))
        except RequestFailed:
            return
        self.log.append(change.text())
        for disk in self.members:
            disk.node_list, disk.pending = after, 1
        assert self.install([disk for disk in self.members if after.peer(disk.node)]), self.log
        if kind in ("add", "replace"):
            self.disks.append(
                Disk(node, after.version, NodeList.of_file(after.peers), is_due=self.random.random() < 0.5)
            )

    def check(self):
        others = [disk for disk in self.disks if disk not in self.members]
        choices = [[None, *(disk for disk in others if disk.node == node)] for node in {d.node for d in others}]
        for chosen in product(*choices):
            disks = [disk for disk in chosen if disk]
            assert not self.is_primary(disks), f"{disks} are primary, too, after {self.log}"
        assert self.is_primary(self.listed(self.node_list)), f"a restart of all nodes fails after {self.log}"


def search(quorum, seeds):
    for seed in seeds:
        history = History(seed, quorum)
        for _ in range(STEPS):
            if len(history.disks) < MOST_DISKS:
                history.regroup()
                history.change()
        history.check()


def exempting(condition):
    """Return a mutant that takes a member for the listed machine under this condition."""
    return reverted(policy._unlisted_machines, "if version and ", f"if not ({condition}) and version and ")


LATER_MACHINES = exempting("version > node_list.version and eligible(entries.values())")
EARLIER_MACHINES = exempting("version < (node_list.added_in(node) or 0)")
BEGINNING_ANEW = exempting("not eligible(entries.values())")


@pytest.mark.long
@pytest.mark.parametrize(
    "quorum", [QuorumConfig(), QuorumConfig(auto_tie_breaker=True)], ids=["plain", "tie_breaker"]
)
def test_a_majority_is_the_only_primary_view(quorum):
    search(quorum, range(200))


@pytest.mark.long
@fails_with(LATER_MACHINES, EARLIER_MACHINES, BEGINNING_ANEW)
def test_the_last_men_standing_are_the_only_primary_view():
    search(QuorumConfig("last_man_standing"), range(300))
