"""Stalls: the daemons of a majority pause together, as on one overloaded hypervisor, and then continue."""

from __future__ import annotations

from random import Random

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode

SPREAD = 0.2  #: token timeouts within which the nodes pause, and within which they continue
#: Ranges of lengths, in token timeouts: up to the token timeout, up to the lease, around the moment at which the
#: other nodes give up, and beyond it.
LENGTHS = ((0.5, 1.1), (1.0, 2.0), (2.1, 2.5), (2.5, 5.0))


def stall_majority(cluster: SimCluster, rng: Random, length: int) -> None:
    """Pause a majority for at most ``length`` µs from now. Some node keeps running, if the votes allow it."""
    nodes = rng.sample(list(cluster.nodes.values()), len(cluster.nodes))
    votes = {peer.node: peer.votes for node in nodes if node.up for peer in node.core.config.peers}
    stalled: list[SimNode] = []
    for node in nodes[1:]:
        if 2 * sum(votes.get(each.id, 0) for each in stalled) > sum(votes.values()) and rng.random() < 0.7:
            break
        stalled.append(node)
    if 2 * sum(votes.get(each.id, 0) for each in stalled) <= sum(votes.values()):
        stalled = nodes
    spread = int(min(length / 2, cluster.options.timing.token * rng.choice([0, SPREAD / 10, SPREAD])))
    for node in stalled:
        cluster.scheduler.after(rng.randint(0, spread), node.stall)
        cluster.scheduler.after(length - rng.randint(0, spread) + 1, node.resume)


class Stalls:
    """Draws one stall after another, beside all other faults and from its own random numbers."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._rng = Random(f"stalls/{cluster.options.seed}")
        self._end = 0

    def begin(self) -> None:
        """Schedule the stalls, if the run has any. The last one is over a token timeout before the other faults."""
        options = self._cluster.options
        if options.stall_interval:
            self._end = self._cluster.scheduler.now + options.chaos - options.timing.token
            self._stall_after(options.start_spread)

    def _stall_after(self, delay: int) -> None:
        calm = int(self._cluster.options.stall_interval * self._rng.uniform(0.8, 1.2))
        self._cluster.scheduler.after(delay + calm, self._stall)

    def _stall(self) -> None:
        cluster, rng = self._cluster, self._rng
        wanted = int(cluster.options.timing.token * rng.uniform(*rng.choice(LENGTHS)))
        if (length := min(wanted, self._end - cluster.scheduler.now)) > 0:
            cluster.counted["stall of a majority"] += 1
            stall_majority(cluster, rng, length)
            self._stall_after(length)
