"""A simulated cluster whose operator changes the lease."""

from __future__ import annotations

from dataclasses import replace

from tests.dlm.stage import IDLE, Stage
from tests.lab.locks.simulated_clients import Handle
from tests.lab.locks.workload import LockPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import quiet, scaled

TIMING = scaled(0.2)
SHORT, LONG = TIMING.lease, 8 * TIMING.lease


class Operated(Stage):
    """Three nodes with these leases in their files, and their operator."""

    def __init__(self, leases: tuple[int, ...] = ()) -> None:
        self.locks = LockPlugin(1, IDLE)
        self.cluster = SimCluster(options=replace(quiet(1, 3, TIMING), leases=leases), plugins=[self.locks])
        for node in self.cluster:
            node.start()
        self.cluster.settle()

    def set_lease(self, us: int) -> None:
        self.cluster[1].request(SESSION, 0, "nodes", "configure", {"settings": {"timing.lease_ms": us // 1000}})

    def change_lease(self, us: int) -> None:
        before = self.cluster[1].view
        self.set_lease(us)
        self.until(lambda: self.cluster[1].view is not before)
        self.cluster.settle()

    def restart(self, *nodes: int, empty: bool = False) -> None:
        for node in nodes:
            self.cluster.crash(node)
            if empty:
                self.cluster[node].lose_disk()
        for node in nodes:
            self.cluster.restart(node)

    def takes_over(self, node: int, held: Handle) -> None:
        assert held.valid()
        self.granted(self.locks.lock(self.client(node), held.name), within=10)
        assert not held.valid()
