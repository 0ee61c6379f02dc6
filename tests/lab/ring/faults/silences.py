"""Silences: the network stands still, for all nodes or for one, and then delivers everything in a burst.

Nodes and their timers keep running. So they give each other up, and then receive all that was said meanwhile.
A transport that queues frames behaves like this: corosync while it forms a ring, or TCP behind a switch that
restarts.
"""

from __future__ import annotations

from itertools import permutations
from random import Random

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.network import Link


class Silences:
    """Draws one silence after another until ``end``, beside all other faults and from its own random numbers."""

    def __init__(self, cluster: SimCluster) -> None:
        self.count = 0
        self._cluster = cluster
        self._rng = Random(f"silences/{cluster.options.seed}")
        self._active = cluster.options.silence > 0

    def begin(self) -> None:
        """Schedule the first silence, if the run has any."""
        if self._active:
            options = self._cluster.options
            latest = min(options.start_spread + 3 * options.timing.token, options.chaos // 2)
            self._cluster.scheduler.after(self._rng.randint(latest // 4, latest), self._stand_still)

    def end(self) -> None:
        """Deliver what is still held. The bounds of the calm phase count from this burst."""
        self._active = False
        self._cluster.network.go_on()

    def _stand_still(self) -> None:
        if not self._active:
            return
        cluster, rng, token = self._cluster, self._rng, self._cluster.options.timing.token
        self.count += 1
        links, length = self._links(), self._length()
        cluster.network.stand_still(links)
        if rng.random() < 0.6:
            cluster.scheduler.after(length, cluster.network.go_on)
        else:  # each link by itself, so that answers to one burst overtake another
            spread = min(length, rng.choice([4 * cluster.options.links.delay_high, token // 2]))
            for link in links:
                cluster.scheduler.after(length - rng.randint(0, spread), cluster.network.go_on, [link])
        gap = rng.randint(1, rng.choice([token // 10, 2 * token, 6 * token]))  # a short one hits the merge
        cluster.scheduler.after(length + gap, self._stand_still)

    def _links(self) -> list[Link]:
        """Return all links, or those of one node: in both directions or in one."""
        nodes = sorted(self._cluster.nodes)
        links, node = list(permutations(nodes, 2)), self._rng.choice(nodes)
        sending = [link for link in links if link[0] == node]
        receiving = [link for link in links if link[1] == node]
        return self._rng.choices([links, sending + receiving, sending, receiving], [5, 3, 1, 1])[0]

    def _length(self) -> int:
        """Half of the silences end while tokens time out, rings form or leases expire."""
        longest, timing = self._cluster.options.silence, self._cluster.options.timing
        if self._rng.random() < 0.5:
            return min(longest, self._rng.randint(timing.token // 2, timing.lease + timing.consensus))
        return self._rng.randint(longest // 4, longest)
