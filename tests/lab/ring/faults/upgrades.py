"""All nodes begin with the last release, and an operator upgrades one after another while everything breaks.

Some nodes may still have that release when the faults end.
"""

from __future__ import annotations

from random import Random

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.plugin import Plugin


class Upgrades(Plugin):
    """Upgrades a node every ``interval`` µs on average, until the faults end."""

    def __init__(self, seed: int, interval: int) -> None:
        self._rng = Random(f"upgrades/{seed}")
        self._interval = interval
        self._active = True

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        for node in cluster.nodes.values():
            node.former = True
        cluster.scheduler.sometime(self._rng, self._interval, self._upgrade)

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    def _upgrade(self) -> None:
        """Stop a node, cleanly or not, and start it with the present release."""
        former = [node for node in self.cluster.nodes.values() if node.former]
        if not self._active or not former:
            return
        node = self._rng.choice(former)
        node.former = False
        node.restart(cleanly=self._rng.random() < 0.8, wanted=lambda: self._active)
        self.cluster.scheduler.sometime(self._rng, self._interval, self._upgrade)
