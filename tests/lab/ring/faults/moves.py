"""An operator changes addresses while everything breaks, as ``vsync move`` does.

A primary view orders the move of its absent nodes, and a stopped node gets the new addresses written into its
record. The two happen in any order, and the operator may choose other addresses before all hosts have these.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.ring.state_record import StateRecord
from vsync.types.node_list import NodeList

RID = 1 << 19


class AddressChanges(Plugin):
    """Chooses new addresses every ``interval`` µs on average until the faults end."""

    def __init__(self, seed: int, interval: int) -> None:
        self.outcomes: Counter[str] = Counter()  #: ``rewritten``, ``ordered``, or the code of a refusal
        self._rng, self._interval = Random(f"moves/{seed}"), interval
        self._ports = count(20_000)
        self._wanted: dict[int, tuple[str, ...]] = {}
        self._active = True

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        cluster.checkers.quorum.addresses_are_rewritten = True
        cluster.scheduler.sometime(self._rng, self._interval, self._choose)
        cluster.scheduler.after(cluster.options.timing.token, self._visit_hosts)

    def settle(self, cluster: SimCluster) -> None:
        self._active = False

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        if (session, rid) == (SESSION, RID):
            self.outcomes["ordered" if ok else data["code"]] += 1

    def disorder(self) -> str:
        """Return what is missing until all nodes are members at their new addresses; else empty."""
        for node in self.cluster.nodes.values():
            is_complete = node.view is not None and len(node.view.nodes) == len(self.cluster.nodes)
            if not is_complete or self._outdated(node) or node.core.nodes.status()["under_way"]:
                return f"node {node.id} has not found all others at their new addresses"
        return ""

    def _choose(self) -> None:
        if not self._active:
            return
        rng, wanted = self._rng, self._wanted
        self.cluster.scheduler.sometime(rng, self._interval, self._choose)
        if len(wanted) > 1 and rng.random() < 0.3:
            one, other = rng.sample(sorted(wanted), 2)
            wanted[one], wanted[other] = wanted[other], wanted[one]
        elif self.cluster.checkers.quorum.has_begun:
            nodes = sorted(self.cluster.nodes)
            for node in rng.sample(nodes, rng.choice([1, len(nodes)])):
                wanted[node] = (f"127.0.0.1:{next(self._ports)}",)

    def _visit_hosts(self) -> None:
        self.cluster.scheduler.after(self.cluster.options.timing.token, self._visit_hosts)
        for node in self.cluster.nodes.values():
            is_skipped = self._active and self._rng.random() < 0.5
            if is_skipped or not node.up or node.paused or not (outdated := self._outdated(node)):
                continue
            if node.view is not None and node.view.primary and node.id not in outdated:
                self._order(node, node.view.nodes)
            else:
                self._rewrite(node)

    def _outdated(self, node: SimNode) -> set[int]:
        """Return the nodes of which this one has an old address."""
        peers = *node.core.engine.config.peers, *node.core.node_list.peers
        return {peer.node for peer in peers if peer.addresses != self._wanted.get(peer.node, peer.addresses)}

    def _order(self, node: SimNode, present: tuple[int, ...]) -> None:
        before = node.core.node_list
        after = before.moved({each: new for each, new in self._wanted.items() if each not in present})
        self.cluster.disturbed()
        node.request(SESSION, RID, "nodes", "move", {"after": before.digest, "addresses": list(after.addresses)})

    def _rewrite(self, node: SimNode) -> None:
        node.crash()
        if node.disk is not None:
            node.disk = StateRecord.decode(node.disk).moved(self._wanted).encode()
        node.config = replace(node.config, peers=NodeList.of_file(node.config.peers).moved(self._wanted).peers)
        self.outcomes["rewritten"] += 1
        node.start()
