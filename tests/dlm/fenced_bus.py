"""A bus whose nodes have fence agents."""

from __future__ import annotations

from typing import Any

from tests.dlm.bus import LEASE, MS
from tests.dlm.fencing import FencedBus

GRACE_PERIOD = LEASE + 200 * MS


def anew(section: dict[str, Any] | None = None) -> FencedBus:
    """Nodes 1 and 2 were restarted while node 3 was away: their table is empty."""
    bus = FencedBus(section=section)
    for node in (1, 2, 3):
        bus.kill(node)
    for node in (1, 2):
        bus.boot(node)
    bus.view([1, 2])
    bus.run()
    return bus
