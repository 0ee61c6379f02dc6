"""A disconnected member has missed an epoch that began in its own ring, and all nodes forget that in a crash."""

from __future__ import annotations

from random import Random
from unittest.mock import Mock

import pytest

from tests.mutation import fails_with, reverted
from vsync.replication.recovery import Recovery
from vsync.services.groups.restarts import Restarts
from vsync.testing import SimCluster, quiet
from vsync.testing.groups.replicas.program import Habits, Program
from vsync.testing.groups.replicas.state import Log, Write
from vsync.testing.groups.snapshots.volume import Volume
from vsync.testing.groups.snapshots.world import Instance, SavingProgram, SnapshotWorld

pytestmark = pytest.mark.long


class World(SnapshotWorld):
    """Programs do what the test says, and the test judges them."""

    def __init__(self):
        super().__init__(1, "planned")
        self.active, self.ledger, self.rules = False, Mock(), Mock(nodes_remember=True)
        SimCluster(options=quiet(1, 3), plugins=[self]).__enter__()

    def join(self, node, volume=None):
        number, node, log = len(self._programs) + 1, self.cluster[node], Log(0, fragile=False)
        if volume is None:
            program = Program(self, number, node, Habits(), log)
        else:
            program = SavingProgram(self, number, Instance(node, volume), Habits(), log)
        self._programs.append(program)
        program.connect()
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

    def crash_all(self):
        for node in self.cluster:
            node.crash()
        for node in self.cluster:
            node.start()
        self.cluster.advance(2)


@pytest.fixture
def world():
    made = World()
    yield made
    made.close()


@fails_with(reverted(Restarts._store_urgently, "if now >= self._next_urgent_store", "if False"))
def test_a_member_does_not_continue_without_the_writes_of_one_that_came_from_its_file(world):
    volume = Volume(Random(1))
    first, other = world.join(1, Volume(Random(2))), world.join(2, volume)
    world.write(first, 1)
    world.exit(other)
    world.cut(first)
    other = world.join(2, volume)
    world.write(other, 2)
    world.exit(other)
    world.crash_all()
    world.reconnect(first)
    assert (first.member.lost, first.log.entries, other.log.entries) == (True, [1], [1, 2])


@fails_with(reverted(Recovery._proven_claim, "max(answer.epoch, answer.last_claim)", "answer.epoch"))
def test_a_member_does_not_continue_without_the_writes_of_one_that_reconnected_sooner(world):
    first, other = world.join(1), world.join(2)
    world.write(first, 1)
    world.cut(other)
    world.cut(first)
    world.reconnect(other)
    world.write(other, 2)
    other.end()
    world.crash_all()
    world.reconnect(first)
    assert (first.member.lost, first.log.entries, other.log.entries) == (True, [1], [1, 2])


def test_the_member_that_began_the_later_epoch_continues(world):
    member = world.join(1)
    world.cut(member)
    world.reconnect(member)
    world.write(member, 1)
    generation = member.generation
    world.crash_all()
    world.cluster.run_until(lambda: member.member.current, 20)
    assert (member.generation, member.log.entries) == (generation, [1])
