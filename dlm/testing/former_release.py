"""The lock service of release 78ab309, as far as the others notice it.

It reports no lease, and does not read what others report: it gives the lease of its own configuration, and waits
for no longer one.
"""

from __future__ import annotations

from dlm.node.service import DlmService
from dlm.replication.lease import Lease, stretched
from vsync.service import Host
from vsync.types import View

__all__ = ["FormerService"]


class FormerLease(Lease):
    """Its lease."""

    def installed(self, view: View, current: bool, now: int) -> None:
        self._forming = False
        self._last_token = self.entered = now
        self.alone = len(view.members) == 1
        self.running = view.primary and current
        if not self.running:
            self.deadline = 0

    def _wait(self, until: int, applied: int, now: int, gone: tuple[int, ...], why: str = "") -> None:
        super()._wait(min(until, now + stretched(self._lease)), applied, now, gone, why)


class FormerService(DlmService):
    """The service of one node."""

    def attach(self, host: Host, now: int) -> None:
        super().attach(host, now)
        self.replica.lease = FormerLease(host.config.timing.lease)
