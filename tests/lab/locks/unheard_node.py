"""A fault for which leases and fences exist: a node acts on messages that no other node has.

For a moment the messages of one node are lost while its tokens arrive. So it delivers its own messages and acts on
them, and the others cannot deliver anything behind the lost ones. Then the node is cut off or crashes.
"""

from __future__ import annotations

from random import Random

from tests.lab.locks.client_requests import ClientRequests
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.lab.ring.simulator.host import SimNode


class UnheardNode:
    """Causes this fault every ``interval`` µs on average, until ``over``."""

    def __init__(self, clients: ClientRequests, interval: int, rng: Random) -> None:
        self._switch_on = clients.switch_on
        self._cluster = clients.cluster
        self._interval = interval
        self._rng = rng
        self.over = not interval
        self._later()

    def _later(self) -> None:
        if not self.over:
            self._cluster.scheduler.sometime(self._rng, self._interval, self._mute)

    def _mute(self) -> None:
        living = [node for node in self._cluster.nodes.values() if node.up]
        if not living or self.over:
            self._later()
            return
        node = self._rng.choice(living)
        self._cluster.network.drop = lambda src, dst, frame: src == node.id and frame[TYPE_AT] in MESSAGE_FRAMES
        moment = self._rng.randint(1, self._cluster.options.timing.token // 2)
        self._cluster.scheduler.after(moment, self._silence, node)

    def _silence(self, node: SimNode) -> None:
        cluster, rng, token = self._cluster, self._rng, self._cluster.options.timing.token
        cluster.network.drop = None
        if not self.over:
            if rng.random() < 0.5:
                cluster.partition({node.id}, set(cluster.nodes) - {node.id})
                cluster.scheduler.after(rng.randint(token, 4 * token), cluster.heal)
            else:
                node.crash()
                cluster.scheduler.after(rng.randint(1, 3 * token), self._switch_on, node)
        self._later()
