"""A host loses packets for a while, and the transports report it: late, not all of them, and at times wrongly."""

from __future__ import annotations

from random import Random

from vsync.testing.simulator.cluster import SimCluster
from vsync.testing.simulator.host import SimNode

__all__ = ["LossyHosts"]


class LossyHosts:
    """Draws one such host after another until ``end``, beside all other faults and from its own random numbers."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._rng = Random(f"lossy/{cluster.options.seed}")
        self._active = cluster.options.lossy_interval > 0

    def begin(self) -> None:
        """Schedule the next one, if the run has any."""
        if self._active:
            self._cluster.scheduler.sometime(self._rng, self._cluster.options.lossy_interval, self._lose)

    def end(self) -> None:
        """No host loses packets, and all transports know that."""
        if self._active:
            self._active = False
            self._cluster.network.lose(0, 0.0)
            for node in self._cluster.nodes.values():
                node.host_loses_packets(0, False)

    def _lose(self) -> None:
        if not self._active:
            return
        cluster, rng = self._cluster, self._rng
        host, share = rng.choice(sorted(cluster.nodes)), rng.choice([0.0, 0.05, 0.2, 0.6])
        cluster.network.lose(host, share)
        for node in cluster.nodes.values():
            named = host if rng.random() < 0.8 else rng.choice([0, *sorted(cluster.nodes)])
            delay = rng.randint(1, cluster.options.timing.token)
            cluster.scheduler.after(delay, self._report, node, named, rng.random() < share + 0.3)
        self.begin()

    def _report(self, node: SimNode, host: int, heavily: bool) -> None:
        if self._active:
            node.host_loses_packets(host, heavily)
