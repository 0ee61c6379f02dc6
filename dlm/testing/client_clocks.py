"""Clients whose boot-time clock is not their daemon's, as in a time namespace or a sandbox.

They read the daemon's deadlines as ``vsync.ipc.lease_page`` does: moved by the difference that the greeting showed.
If that changes, the session ends.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from dlm.testing.simulated_clients import Page
from vsync.ipc.lease_page import clock_changed, clock_shift

if TYPE_CHECKING:
    from vsync.testing.simulator.host import SimNode

__all__ = ["OtherClock", "draw_clock"]

HOUR = 3_600_000_000
MILLION = 1_000_000


class OtherClock:
    """The clock of one client: it is ``ahead`` µs ahead of the host's, and gains ``ppm`` µs in a second.

    The daemon made the lease page ``way`` µs after the client's greeting, and the client read of it after ``rest``
    µs more.
    """

    def __init__(self, node: SimNode, ahead: int, ppm: int = 0, way: int = 0, rest: int = 0) -> None:
        self._node, self._ahead, self._ppm = node, ahead, ppm
        self._since = node.clock()
        self._shift = clock_shift(self.now(), self._since + way, self.now() + way + rest, same_id=False)
        self.changed = False  #: the client has noticed that the difference is another one

    def now(self) -> int:
        """Return what it shows, in µs."""
        host = self._node.clock()
        return host + self._ahead + (host - self._since) * self._ppm // MILLION

    def lease(self, page: Page) -> tuple[int, int]:
        """Return generation and deadline by this clock; (0, 0) after the end of the session."""
        self.changed = self.changed or clock_changed(self._shift, page.written, self.now())
        return (0, 0) if self.changed else (page.generation, page.deadline + self._shift)


def draw_clock(node: SimNode, lease: int, rng: Random) -> OtherClock:
    """Draw a clock that differs by hours, or by less than a lease."""
    ahead = rng.choice([HOUR, -HOUR, rng.randint(-lease, lease)])
    return OtherClock(node, ahead, rng.choice([0, 0, -1_000, 1_000]), rng.randint(0, lease), rng.randint(0, lease))
