"""The lease basis of a node that has received more messages than it has delivered.

Other members take a stable message for known here: after a forced release they wait one lease from then on. So a
token may extend the lease only when all is delivered that was stable at its visit.
"""

from __future__ import annotations

from vsync.ring.ordering.window import RingWindow
from vsync.types.views import NO_RING


class DeliveryLag:
    """Remembers one visit until the deliveries have reached it, so the lease goes on under any load."""

    def __init__(self) -> None:
        self._ring = NO_RING
        self._stable = self._basis = 0  #: of that visit
        self._reached = 0  #: the basis of the last one that they have reached

    def basis(self, ring: RingWindow, newest: int) -> int:
        """Return the latest basis that counts. ``newest`` is that of the last visit."""
        if ring.id != self._ring or ring.delivered >= self._stable:
            self._reached = self._basis if ring.id == self._ring else 0
            self._ring, self._stable, self._basis = ring.id, ring.stable, newest
        return self._reached
