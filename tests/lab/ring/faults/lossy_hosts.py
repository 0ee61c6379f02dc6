"""A host loses packets for a while."""

from __future__ import annotations

from random import Random

from tests.lab.ring.simulator.cluster import SimCluster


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
        """No host loses packets any more."""
        if self._active:
            self._active = False
            self._cluster.network.lose(0, 0.0)

    def _lose(self) -> None:
        if not self._active:
            return
        cluster, rng = self._cluster, self._rng
        host, share = rng.choice(sorted(cluster.nodes)), rng.choice([0.0, 0.05, 0.2, 0.6])
        cluster.network.lose(host, share)
        self.begin()
