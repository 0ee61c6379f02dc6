"""Members of one replicated state on simulated nodes, which a test cuts off, crashes and restarts."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tests.lab.ring.groups.replicas.program import Habits, Program
from tests.lab.ring.groups.replicas.state import Log, Write
from tests.lab.ring.groups.snapshots.world import Instance, SavingProgram, SnapshotWorld
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet


class World(SnapshotWorld):
    """Programs do what the test says, and the test judges them."""

    def __init__(self, nodes=3):
        super().__init__(1, "planned")
        self.active, self.ledger, self.rules = False, Mock(), Mock(nodes_remember=True)
        SimCluster(options=quiet(1, nodes), plugins=[self]).__enter__()

    def join(self, node, volume=None, resumes=False):
        number, node, log = len(self._programs) + 1, self.cluster[node], Log(0, fragile=False)
        if volume is None:
            program = Program(self, number, node, Habits(), log)
        else:
            program = SavingProgram(self, number, Instance(node, volume), Habits(), log)
        self._programs.append(program)
        program.connect()
        if resumes:
            self.cluster.run_until(lambda: program.has_joined and program.member.lost, 20)
            program.resume()
        self.cluster.run_until(lambda: program.has_joined and program.member.current, 20)
        return program

    def write(self, program, number):
        program.call(Write(number, "plain", 0))
        self.cluster.run_until(lambda: not program.calls, 20)

    def exit(self, program):
        program.close()
        self.cluster.run_until(lambda: program.runtime.is_halted, 20)

    def cut(self, program):
        program.dial = lambda: None
        self.interrupt(program, "slow")
        self.cluster.advance(0.2)

    def reconnect(self, program):
        del program.dial
        self.cluster.advance(2)

    def crash_all(self, first_quorum=None, files="replicas"):
        for node in self.cluster:
            node.crash()
            node.replicas = files and getattr(node, files)
        self.start(first_quorum or list(self.cluster.nodes))

    def start(self, nodes):
        for node in nodes:
            self.cluster[node].start()
        self.cluster.advance(3)

    def miss_a_write(self, survivor, writer):
        """The writer returns first, writes and is killed. The survivor will return at node 1."""
        self.cut(writer)
        self.cut(survivor)
        del writer.dial
        self.write(writer, 2)
        writer.end()
        survivor.node = self.cluster[1]


@pytest.fixture
def world(request):
    made = World(getattr(request, "param", 3))
    yield made
    made.close()


def resume_write_and_exit(world):
    writer = world.join(1, resumes=True)
    world.write(writer, 2)
    world.exit(writer)
    world.cluster.advance(0.2)  # the nodes deliver its leave
    assert writer.log.entries == [2]
