"""A replica returns from a planned restart. Another one has begun an epoch meanwhile, and has ended."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.groups.replicas.program import Habits, Program
from tests.lab.ring.groups.replicas.state import Log, Write
from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import LinkOptions, quiet

pytestmark = pytest.mark.long

WRITE = Write(1, "plain", 0)


class World(ReplicaPlugin):
    """``other`` ends with node 1, and ``returning`` outlives node 3."""

    def __init__(self):
        super().__init__(1, "planned")
        self.active = False
        SimCluster(options=replace(quiet(1, 3), links=LinkOptions(2000, 2000)), plugins=[self]).__enter__()
        self.other, self.returning = self.join(1, reconnects=False), self.join(3)
        self.cluster.advance(0.3)

    def join(self, node, **habits):
        program = Program(self, node, self.cluster[node], Habits(**habits), Log(0, fragile=False))
        self._programs.append(program)
        program.connect()
        self.cluster.run_until(lambda: program.has_joined and program.member.current, 20)
        return program

    def stop(self, node):
        self.cluster[node].leave()
        self.cluster.run_until(lambda: not self.cluster[node].up, 20)
        self.cluster.advance(0.7)

    def state_after_return(self):
        self.cluster.advance(0.3)
        self.stop(1)
        for node in self.cluster:
            if not node.up:
                node.start()
        self.cluster.advance(3)
        return self.returning.member.state


@pytest.fixture
def world():
    made = World()
    yield made
    made.close()


def test_it_continues_if_the_other_one_has_only_read(world):
    """The stop prevents the writer's verdict, so the read needs one in the new epoch."""
    world.other.call(WRITE)
    world.cluster.advance(0.3)
    world.returning.call(Write(2, "plain", 0))
    world.cluster.advance(0.002)
    world.stop(3)
    world.other.call(None)
    assert world.state_after_return() == "current"
    assert (world.returning.log.entries, world.returning.calls) == ([1, 2], {})


def test_it_continues_if_nobody_has_applied_the_write_that_it_missed(world):
    world.stop(3)
    world.cluster[2].leave()
    world.other.call(WRITE)
    assert (world.state_after_return(), world.other.log.entries) == ("current", [])


def test_it_does_not_continue_without_a_confirmed_write(world):
    world.stop(3)
    world.other.call(WRITE)
    assert (world.state_after_return(), world.other.log.entries) == ("lost", [1])
