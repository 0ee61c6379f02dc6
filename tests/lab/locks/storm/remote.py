"""A storm with remote clients. Each has a network namespace of its own, without a daemon.

Every fault comes after a holder's cable has been cut for some time. The third client is local, and waits for locks.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from tests.lab.locks.calls import What
from tests.lab.locks.storm.run import Storm
from tests.lab.ring.network_namespaces import NetnsCluster
from tests.lab.ring.remote_access import RemoteAccess
from vsync.testing.local_cluster import LocalCluster, LocalNode

LOCAL = 2  #: the index of that client
CUT_LEASES = (2.5, 0.4, 1.2)  #: how long the cuts last, in turn
BEHIND_CUT = ("kill", "leave", "configure")  #: these faults come while the cable is cut


class RemoteStorm(Storm):
    """Needs a plan with namespaces."""

    def strike(self, fault: str) -> None:
        with self._cable_cut():
            self.pause(CUT_LEASES[self.counts["cable"] % len(CUT_LEASES)] * self.lease_s)
        self.counts["cable"] += 1
        super().strike(fault)

    def _cause(self, fault: str) -> None:
        with self._cable_cut() if fault in BEHIND_CUT else contextlib.nullcontext():
            super()._cause(fault)

    @contextlib.contextmanager
    def _cable_cut(self) -> Iterator[None]:
        """Neither end is told."""
        host = self._faults.some_client().partition(".")[0]
        self.note(What.TROUBLE, reason="cable")
        self._faults.net.unplug(host)
        try:
            yield
        finally:
            self._faults.net.plug(host)

    def _cluster(self) -> LocalCluster:
        cluster = super()._cluster()
        assert isinstance(cluster, NetnsCluster)
        for index in range(self.plan.processes):
            cluster.network.add_host(f"c{index + 1}")
        self._access = RemoteAccess(cluster, timeout_ms=1)  # a lease: no margin hides an early end
        return cluster

    def _host(self, index: int) -> list[str]:
        return self._faults.net.inside(f"c{index + 1}")

    def _url(self, index: int, node: LocalNode) -> str:
        if index == LOCAL:
            return node.url
        others = [name for name in self.cluster.names if name != node.name and self.plan.keep_leases]
        return self._access.url(node.name, *others)
