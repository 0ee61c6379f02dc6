"""Views whose members have announced a store."""

from __future__ import annotations

from vsync.store.copies import Announcement, Stamp
from vsync.types.views import Entry, Member, QuorumResult, RingId, View

KEY = 0x1701
LAST, PRESENT = RingId(8, 1), RingId(9, 1)
LOST, NEW, DISKLESS = (
    Announcement(None, False, True),
    Announcement(None, True, True),
    Announcement(None, True, False),
)
FORMER = None  #: a member without an announcement


def copy(seq=LAST.seq, position=5, is_binding=True):
    return Announcement(Stamp(RingId(seq, 1), position, is_binding), False, True)


def view_of(*said, votes=(1, 1, 1), policy=0, ring=PRESENT, quorum=None, **fields):
    """Return a primary view of the first nodes of a cluster, one for each announcement."""
    voters = tuple(enumerate(votes, 1))
    fields = {"last_primary": LAST, "cluster_id": 7, "voter_sets": ((LAST, voters),), **fields}
    entries = {
        node: Entry(
            Member(node, 1), LAST, votes[node - 1], {} if each is FORMER else {KEY: each.encode()}, sum(votes),
            nodes=len(votes), first=1, policy=policy, **fields,
        )
        for node, each in enumerate(said, 1)
    }  # fmt: skip
    members = tuple(entry.member for entry in entries.values())
    return View(ring, members, (), (), quorum or QuorumResult(True), False, "", entries, LAST)
