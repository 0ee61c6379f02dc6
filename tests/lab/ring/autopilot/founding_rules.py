"""AUTO-FOUND, AUTO-FORMER, AUTO-CALLED and AUTO-STOP. These rules never look at what a host believes.

There can be two clusters only in the case that the guarantees state: the founders of the later one had no history,
and their seeds named no member, no former member, and no host that is committed elsewhere. A host cannot know
whether it founds the first cluster or a later one, so every founding is checked for that.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from tests.lab.ring.autopilot.disk import SimDisk
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.seeker import Pledge
from vsync.testing.evs_views import Violation


class Witnessed(NamedTuple):
    """The host behind a seed, at the moment of its answer."""

    disk: SimDisk
    had_history: bool
    was_called: bool  #: by a member with a quorum, within the last minute


Round = Mapping[str, Witnessed | None]  #: by seed, without the host's own address; ``None``: no answer


class FoundingRules:
    """A cluster is *founded* when the first of its nodes is on a disk."""

    def __init__(self) -> None:
        #: By the id of each proposed cluster: the address at which the founding has each disk that has committed.
        self.places: dict[bytes, dict[SimDisk, str]] = {}
        self.has_cloned_founder = False  #: a host was cloned between its commitment and its node
        self.must_run: set[SimDisk] = set()  #: their nodes are listed in a branch that no other list follows
        self._founded: set[bytes] = set()
        self._commitments: dict[bytes, dict[SimDisk, Round]] = {}  # by proposed cluster, with the deciding round

    def has_committed(self, disk: SimDisk) -> bool:
        """True if this disk has ever been committed to a founding."""
        return any(disk in disks for disks in self._commitments.values())

    def copied(self, disk: SimDisk, copy: SimDisk) -> None:
        """A clone has the commitments of its original."""
        for disks in self._commitments.values():
            if disk in disks:
                disks[copy] = disks[disk]
                self.has_cloned_founder |= disk.stored is None and not disk.pledge.former

    def greets_as_newcomer(self, disk: SimDisk, address: str) -> None:
        if disk.has_history:
            raise Violation("AUTO-FORMER", f"{address} has been a node, and denies that")

    def stays_out(self, disk: SimDisk, is_listed: bool) -> None:
        """A host stops its node, or does not start it."""
        if is_listed or disk in self.must_run:
            raise Violation("AUTO-STOP", f"node {disk.identity} is in the cluster, but its host does not run it")

    def moves(self, seeds: Round, expect: int) -> None:
        """A host gives its node a new address without a primary view, because of this round."""
        if seeds or expect != 1:
            raise Violation("AUTO-MOVE", f"a node moves by itself, with the seeds {[*seeds]} and {expect} expected")

    def pledges(self, disk: SimDisk, pledge: Pledge, seeds: Round) -> None:
        """This pledge is about to be written, because of this round."""
        if pledge.founding is not None and pledge.founding != disk.pledge.founding:
            if disk.has_history:
                raise Violation("AUTO-FORMER", "a host that has been a node commits to a founding")
            self._commitments.setdefault(pledge.founding.cluster, {})[disk] = seeds
            address = pledge.founding.node_of(pledge.host).own.addresses[0]
            self.places.setdefault(pledge.founding.cluster, {})[disk] = address

    def founds(self, disk: SimDisk, stored: StoredNode, seeds: Round, expect: int, was_called: bool) -> None:
        """A founding node is about to be written, because of this round. ``was_called``: as in ``Witnessed``."""
        cluster, size = stored.store.cluster, len(stored.node_list.peers)
        committed = self._commitments.get(cluster, {})
        if disk not in committed or disk.has_history:
            raise Violation("AUTO-FOUND", f"node {stored.node} is founded by a host that was not free to do so")
        if cluster in self._founded:
            return
        self._founded.add(cluster)
        if size < expect or len(committed) < size:
            text = f"{size} nodes, of which {len(committed)} have committed, and {expect} are expected"
            raise Violation("AUTO-FOUND", f"a cluster is founded with {text}")
        if was_called or any(seen and seen.was_called for seen in seeds.values()):
            raise Violation("AUTO-CALLED", "a cluster is founded although a member has just called a founder")
        for founder_seeds in (*committed.values(), seeds):
            for address, seen in founder_seeds.items():
                if seen is None or seen.had_history or seen.disk not in committed:
                    state = "was silent" if seen is None else "had history" if seen.had_history else "is no founder"
                    raise Violation("AUTO-FOUND", f"a cluster is founded although the seed {address} {state}")
