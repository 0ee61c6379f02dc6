"""All nodes begin with a former release, and an operator upgrades one after another while everything breaks.

In some runs the files of the upgraded nodes have another lease. Some nodes may still have the former release when
the faults end. Upgraded nodes never form a primary view in which all have a longer lease: a node of the former
release that joins them would wait for its own lease only (``docs/failures.md``).
"""

from __future__ import annotations

from dataclasses import replace
from random import Random

from vsync.testing.simulator.cluster import SimCluster
from vsync.testing.simulator.host import SimNode
from vsync.testing.simulator.plugin import Plugin

__all__ = ["Upgrades"]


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
        timing = cluster.options.timing
        self._lease = self._rng.choice([timing.lease, timing.lease, timing.least_lease + 1, 3 * timing.lease])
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
        if self._lease <= node.config.timing.lease or self._may_be_longer(node):
            node.config = replace(node.config, timing=replace(node.config.timing, lease=self._lease))
        node.restart(cleanly=self._rng.random() < 0.8, wanted=lambda: self._active)
        self.cluster.scheduler.sometime(self._rng, self._interval, self._upgrade)

    def _may_be_longer(self, node: SimNode) -> bool:
        """True if this node and those that have the longer lease can never be primary by themselves."""
        options, hosts, peers = self.cluster.options, self.cluster.nodes, node.config.peers
        if options.quorum.policy != "majority" or options.nodes_interval:
            return False
        longer = {node.id} | {host.id for host in hosts.values() if host.config.timing.lease == self._lease}
        return 2 * sum(peer.votes for peer in peers if peer.node in longer) < sum(peer.votes for peer in peers)
