"""An operator who names the members of a simulated cluster."""

from __future__ import annotations

from dataclasses import replace

from dlm.node.service import DlmService
from dlm.protocol.modes import EX
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import quiet
from tests.lab.ring.simulator.plugin import Plugin
from vsync.types.views import QuorumConfig


class Desk(Plugin):
    """A cluster with locks, and an operator."""

    def __init__(self, nodes=3, policy="manual", start=None, links=None, **more):
        self.replies, self.recorded, self.rid = {}, [], 0
        calm = quiet(1, nodes)
        options = replace(calm, quorum=QuorumConfig(policy), links=links or calm.links)
        self.sim = SimCluster(options=options, plugins=[self], **more)
        self.start(*start or self.sim.nodes)

    def services(self, config):
        return [DlmService(config)]

    def reply(self, node, session, rid, ok, data):
        self.replies[rid] = data

    def push(self, node, session, service, kind, data):
        if kind == "record":
            self.recorded.append(data)

    def post(self, at, service, verb, **args):
        self.rid += 1
        self.sim.disturbed()
        self.sim[at].request(SESSION, self.rid, service, verb, args)
        return self.rid

    def call(self, at, service, verb, **args):
        rid = self.post(at, service, verb, **args)
        self.sim.run_until(lambda: rid in self.replies, 15)
        self.sim.advance(0.2)
        return self.replies[rid]

    def set(self, at, *nodes, **more):
        return self.call(at, "nodes", "set_view", nodes=nodes, **more)

    def start(self, *nodes):
        for node in nodes:
            self.sim.restart(node)
        self.sim.advance(5)

    def crash(self, *nodes):
        for node in nodes:
            self.sim.crash(node)
        self.sim.advance(4)

    def edit_files(self, policy):
        for node in self.sim:
            node.config = replace(node.config, quorum=QuorumConfig(policy))
            node.crash()
            self.start(node.id)

    def acting(self):
        return {node.view.nodes for node in self.sim if node.up and node.view.primary}

    def lock(self, at, h=1):
        return self.call(at, "dlm", "lock", h=h, name=b"x", mode=EX, noqueue=True)

    def table(self, at):
        return self.sim[at].core.by_name["dlm"].table
