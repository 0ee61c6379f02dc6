"""A managed cluster in the simulator."""

from __future__ import annotations

from dataclasses import replace

from tests.lab.ring.faults.key_stores import KeyStores
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import LinkOptions, quiet, scaled
from tests.lab.ring.simulator.plugin import Plugin
from vsync.types.views import QuorumConfig


class Cluster(Plugin):
    """Has been adopted with ``first`` nodes, and others have joined until there are ``nodes``."""

    def __init__(self, nodes: int, policy: str = "majority", first: int = 1, **quorum: bool) -> None:
        self.stores, self.codes = KeyStores(1), []
        options = replace(quiet(1, first, scaled(0.1)), quorum=QuorumConfig(policy, **quorum))
        options = replace(options, links=LinkOptions(cut_in_flight=True))
        self.sim = SimCluster(options=options, plugins=(self.stores, self)).__enter__()
        self.rest()
        for _ in range(2):
            self.stores.change(self.sim[1])
            self.rest()
        for _ in range(first, nodes):
            self.stores.join(self.sim[1])
            self.rest()

    def reply(self, node, session, rid, ok, data) -> None:
        if rid == 7:
            self.codes.append("ok" if ok else data["code"])

    def rest(self) -> None:
        """Wait for the last vote. Looking after each event would take longer than the events."""
        end = self.sim.now + 10
        while missing := self.stores.disorder():
            assert self.sim.now < end, missing
            self.sim.advance(0.005)

    @property
    def votes(self) -> tuple[int, ...]:
        return tuple(self.sim[1].core.node_list.votes.values())

    def acts(self, nodes: tuple[int, ...]) -> bool:
        views = [self.sim[node].view for node in nodes]
        return all(view and view.primary and view.nodes == nodes for view in views)
