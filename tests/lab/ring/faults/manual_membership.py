"""An operator names the members by hand (policy ``manual``) while everything breaks.

Words are said at any node, in any part of the network, and several at once.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random
from typing import Any

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.options import Options
from tests.lab.ring.simulator.plugin import Plugin
from vsync.types.views import QuorumConfig

RID = 900_000_000


def by_hand(options: Options) -> Options:
    """Return the options with policy ``manual``, and without the other operators."""
    quorum = QuorumConfig("manual")
    return replace(options, quorum=quorum, bootstrap=False, nodes_interval=0, settings_interval=0, upgrade=0)


class Words(Plugin):
    """Draws a word in each token timeout on average. When the faults have ended, it names all nodes."""

    def __init__(self, seed: int) -> None:
        self.replies: Counter[str] = Counter()  #: ``ok``, and the codes of refusals
        self._rng = Random(f"words/{seed}")
        self._active = True

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        cluster.scheduler.sometime(self._rng, cluster.options.timing.token, self._act)

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        if (session, rid) == (SESSION, RID):
            self.cluster.disturbed()  # a command that ends may cost a view
            self.replies["ok" if ok else data["code"]] += 1

    def disorder(self) -> str:
        """Return what is missing until all nodes are named and no command is under way; else empty."""
        for node in self.cluster.nodes.values():
            word = node.core.node_list.word if node.up else None
            if word is None or len(word.nodes) < len(self.cluster.nodes) or not (node.view and node.view.primary):
                return f"node {node.id} has {word}"
            if node.core.nodes.words.command is not None:
                return f"a command waits at node {node.id}"
        return ""

    def _act(self) -> None:
        rng, cluster = self._rng, self.cluster
        cluster.scheduler.sometime(rng, cluster.options.timing.token, self._act)
        node, every = rng.choice(list(cluster.nodes.values())), sorted(cluster.nodes)
        if not node.up or node.view is None:
            return
        if self._active:
            some = rng.sample(every, rng.randint(1, len(every)))
            self._say(node, rng.choice([list(node.view.nodes), list(node.view.nodes), some, every]))
        elif node.view.primary and len(node.view.nodes) < len(every):
            self._say(node, every)

    def _say(self, node: SimNode, nodes: list[int]) -> None:
        wait = self._rng.choice([1, 3, 6]) * self.cluster.options.timing.token // 1000
        self.cluster.disturbed()
        node.request(SESSION, RID, "nodes", "set_view", {"nodes": nodes, "wait_ms": wait})
