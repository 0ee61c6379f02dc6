"""Lets each node prove after a crash which epoch of a ring was the last one.

After a crash the nodes know only the last primary ring. That identifies the first epoch of a group in that ring,
but a disconnected copy may have missed a *later* one. The invariant is:

    If a node's file has the ``Claims`` of a ring, then no write was sent in a later epoch of that ring that began
    after ``Claims.last`` of its group.

To keep it, every node of the ring syncs its file after a later epoch has begun, and then acknowledges that in the
ring. No node sends a write of that epoch before it has all acknowledgements. Safe delivery cannot replace them,
because a node passes the token on before it delivers a message.

The file of a single node is therefore a proof, whichever nodes form the next quorum. A node that has no such file
proves nothing, so lost disks and unsynced files cost availability, but never a write.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import msgpack

from vsync.helpers.shapes import PAIR, unpacked
from vsync.services.groups.epochs import END_OF_RING, NO_EPOCH, Epoch
from vsync.services.groups.messages import EPOCH, SEND, encode, pack
from vsync.types.views import NO_RING, RingId, View

ENDED_GROUPS = 1000  #: whose last claims are remembered; all nodes must agree on which epochs are later ones

_CLAIMS = (PAIR, EPOCH, [(str, EPOCH)])


class Claims(NamedTuple):
    """The last accepted claim of each group in one ring."""

    ring: RingId = NO_RING
    forgotten: Epoch = NO_EPOCH  #: the latest claim that was dropped from the list
    listed: tuple[tuple[str, Epoch], ...] = ()

    def last(self, group: str, ring: RingId) -> Epoch:
        """Return a place in this ring after which no epoch with a write has begun, except for the group's first."""
        if ring != self.ring:
            return Epoch(*ring, END_OF_RING)
        return next((place for name, place in self.listed if name == group), self.forgotten)

    def encode(self) -> bytes:
        """Return the bytes to store."""
        packed: bytes = msgpack.packb(self)
        return packed

    @classmethod
    def decode(cls, content: bytes) -> Claims:
        """Reverse ``encode``. Raises ``ValueError``."""
        ring, forgotten, listed = unpacked(content, _CLAIMS)
        return cls(RingId(*ring), Epoch(*forgotten), tuple((group, Epoch(*place)) for group, place in listed))


class LastClaims:
    """The claims of the current ring, and which nodes have synced them."""

    def __init__(self) -> None:
        self.former = Claims()  #: what the previous process has stored
        self._ring, self._forgotten = NO_RING, NO_EPOCH
        self._last: dict[str, Epoch] = {}
        self._latest = NO_EPOCH  #: the last claim that has begun a later epoch
        self._unsynced: dict[str, Epoch] = {}  #: by group: a later epoch that some node has not acknowledged
        self._synced: dict[int, Epoch] = {}  #: by node of the ring

    def view(self, view: View) -> None:
        """A write counts only in the ring of its epoch, so a new ring ends all waits."""
        if not view.transitional:
            self._synced = dict.fromkeys(view.nodes, NO_EPOCH)
            self._unsynced.clear()

    def accepted(self, group: str, place: Epoch, living: Collection[str]) -> bool:
        """An epoch begins. ``living``: the groups that have a record. Return whether the file is now outdated."""
        if is_new_ring := place.ring != self._ring:
            self._ring, self._forgotten, self._last = place.ring, NO_EPOCH, {}
        if is_later := group in self._last or self._forgotten != NO_EPOCH:
            self._unsynced[group] = self._latest = place
        self._last[group] = place
        if len(self._last) > len(living) + ENDED_GROUPS:
            ended = [self._last.pop(name) for name in list(self._last) if name not in living]
            self._forgotten = max(self._forgotten, *ended)
        return is_new_ring or is_later

    def to_store(self) -> Claims:
        """Return the claims of the last ring that has had any."""
        if self._ring == NO_RING:
            return self.former
        return Claims(self._ring, self._forgotten, tuple(sorted(self._last.items())))

    def acknowledgement(self) -> bytes:
        """Return the message that follows a synced store."""
        return encode(SEND, "", 0, (0, pack(*self._latest)))

    def on_acknowledgement(self, node: int, data: bytes) -> bool:
        """Take the data of a SEND without a group. Return ``False`` if it is not an acknowledgement."""
        try:
            place = Epoch(*unpacked(data, EPOCH))
        except (ValueError, TypeError):
            return False
        if node in self._synced:
            self._synced[node] = place
            everywhere = min(self._synced.values())
            self._unsynced = {group: epoch for group, epoch in self._unsynced.items() if epoch > everywhere}
        return True

    def unsynced_epoch(self, group: str) -> Epoch | None:
        """Return the epoch of this group if its writes must wait."""
        return self._unsynced.get(group)
