"""A ``KeepStage`` whose disks can hang, and raw sessions that count."""

from __future__ import annotations

from tests.dlm.keeping import LEASE_S, KeepStage
from tests.dlm.raw_sessions import Raw

COUNTER = b"n/counter"


class DiskStage(KeepStage):
    def __init__(self, **settings):
        super().__init__(stable=True, **settings)
        self._unwritten = {}
        self.cluster.advance(LEASE_S)

    def hang(self, *nodes):
        """Their writes do not begin until ``repair``. A crash loses them."""
        for node in map(self.cluster.nodes.get, nodes):
            writes = self._unwritten[node] = []
            node._write_rows = lambda write, node=node, writes=writes: writes.append((node.stops, write))

    def repair(self):
        for node, writes in self._unwritten.items():
            del node._write_rows
            for stops, write in writes:
                if stops == node.stops:
                    node._write_rows(write)
        self._unwritten = {}

    def power_cut(self, *returning):
        self.crash(*(node.id for node in self.cluster if node.up))
        self.repair()
        self.start(*returning)

    def add(self, node, amount=1, **args):
        """Return the counter's value after an addition, or after a read if ``amount`` is ``None``."""
        client = Raw(self, node)
        if "space" in args:
            client.call("space_open", space=args["space"])
        until = self.cluster.now + 100 * LEASE_S
        while "retry" in (reply := client.call("count", name=COUNTER, amount=amount, **args)):
            assert self.cluster.now < until, reply
            self.cluster.advance(LEASE_S / 4)
        return int(reply["value"] or 0) if type(reply) is dict else reply

    def is_unanswered(self, client, rid):
        self.cluster.advance(LEASE_S)
        return rid not in client.results

    def leaves_unanswered(self, node, verb, **args):
        client = Raw(self, node)
        return self.is_unanswered(client, client.send(verb, **args))
