"""Users of lockspaces on the bus."""

from __future__ import annotations

from tests.dlm.bus import Bus
from vsync.service import Credentials

ANN, BOB = 1001, 1002


def user(bus: Bus, node: int, uid: int) -> int:
    """A session of that user; its number."""
    bus[node].service.open(1000 + uid, Credentials(7, uid, uid, "someone"), bus.now)
    return 1000 + uid
