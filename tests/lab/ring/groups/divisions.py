"""Faults that are aimed at groups: just after a burst of messages, or in the middle of a merge.

The simulator's own faults seldom meet a message that is in flight.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.plugin import Plugin


class Divisions(Plugin):
    """One fault at a time, each when the rings have formed. ``bursts`` make the programs act at once."""

    def __init__(self, seed: int, bursts: Sequence[Callable[[], None]]) -> None:
        self._rng = Random(f"divisions/{seed}")
        self._bursts = bursts
        self._active = True

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self._hop, self._token = cluster.options.links.delay_high, cluster.options.timing.token
        cluster.scheduler.after(self._token, self._act)

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    def _act(self) -> None:
        rng, scheduler = self._rng, self.cluster.scheduler
        if not self._active:
            return
        scheduler.after(int(self._token * rng.uniform(1.8, 2.4)), self._act)
        if rng.random() < 0.3:
            self.cluster.heal()
            self._await_merge(scheduler.now + self._token // 2)
        else:
            self._strike(3 * len(self.cluster.nodes))

    def _await_merge(self, until: int) -> None:
        if any(node.up and node.core.groups.stream.merge for node in self.cluster.nodes.values()):
            self._strike(4 * len(self.cluster.nodes)) if self._rng.random() < 0.5 else None
        elif self._active and self.cluster.scheduler.now < until:
            self.cluster.scheduler.after(self._hop, self._await_merge, until)

    def _strike(self, hops: int) -> None:
        for burst in self._bursts:
            burst()
        self.cluster.scheduler.after(self._rng.randrange(hops * self._hop), self._fault)

    def _fault(self) -> None:
        rng, cluster = self._rng, self.cluster
        if not self._active:
            return
        nodes = rng.sample(sorted(cluster.nodes), len(cluster.nodes))
        count = rng.randint(1, (len(nodes) - 1) // 2)
        cluster.heal()
        cluster.partition(nodes[:count], nodes[count:])
        if rng.random() < 0.25:
            cluster[nodes[-1]].restart(cleanly=rng.random() < 0.3, wanted=lambda: True)
