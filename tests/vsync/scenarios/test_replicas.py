"""Single histories of a replicated dictionary: the library's protocol at production cores, in the simulator."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.lab.ring.groups.replicas.program import Habits, Program
from tests.lab.ring.groups.replicas.state import Log
from tests.lab.ring.groups.replicas.workload import ReplicaPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet
from vsync import MISSING, ResultLost, StateLost
from vsync.ipc.reply import Reply
from vsync.replication import transfer
from vsync.replication.copy import Machine
from vsync.replication.entries import Entries, change, change_if
from vsync.types import QuorumConfig

FOR_EVER = 10**12
WORLDS = []


class Dictionary(Program):
    """Its state is a plain dictionary of the library."""

    def _machine(self):
        self.entries = Entries()
        return Machine(self.entries.apply, self.entries.save, self._load)

    def _load(self, state):
        self.note("loads the state")
        self.entries.load(state)


class World(ReplicaPlugin):
    """Programs do what the test says, and the test judges them."""

    def __init__(self, nodes=3, policy="majority"):
        super().__init__(1, "faults")
        self.ledger = Mock()
        options = replace(quiet(1, nodes), quorum=QuorumConfig(policy=policy))
        SimCluster(options=options, plugins=[self]).__enter__().advance(3)
        WORLDS.append(self)

    def begin(self, cluster):
        self.cluster, self.hop = cluster, 1

    def call(self, program, writes=0):
        """No program calls by itself."""

    def join(self, node, wait=1):
        program = Dictionary(self, len(self._programs) + 1, self.cluster[node], Habits(reconnects=False), Log())
        self._programs.append(program)
        program.connect()
        self.cluster.advance(wait)
        return program

    def end(self, program):
        program.end()
        self.cluster.advance(0.5)

    def post(self, program, write=None):
        reply = Reply()
        program.driver.calls.start(write, reply.settle)
        return reply

    def ask(self, program, write=None):
        reply = self.post(program, write)
        self.cluster.run_until(reply.done, 30)
        if reply.error:
            raise reply.error
        return reply.result

    def set(self, program, **values):
        for key, value in values.items():
            self.ask(program, change(key, value))

    def copy(self, program):
        self.ask(program)
        return program.entries.copy()

    def resume(self, program):
        program.resume()
        return self.copy(program)

    def divide(self, *parts):
        self.cluster.partition(*parts)
        self.cluster.advance(4)

    def heal(self):
        self.cluster.heal()
        self.cluster.advance(4)


@pytest.fixture(autouse=True)
def _close_worlds():
    yield
    while WORLDS:
        WORLDS.pop().close()


@pytest.fixture
def world():
    return World()


def generation(program):
    return program.member.copy.generation


def test_the_side_without_quorum_waits_and_gets_the_state_of_the_other(world):
    a, c = world.join(1), world.join(3)
    world.set(c, x=1)
    world.divide({1, 2}, {3})
    waiting, reading = world.post(c, change("y", 2)), world.post(c)
    world.set(a, x=3)
    assert not waiting.settled
    assert not reading.settled
    assert c.entries.copy() == {"x": 1}
    world.heal()
    assert (waiting.settled, waiting.error) == (True, None)
    assert world.copy(a) == world.copy(c) == {"x": 3, "y": 2}


def test_a_member_that_has_missed_nothing_needs_no_transfer(world):
    a, c = world.join(1), world.join(3)
    world.set(a, x=1)
    world.divide({1, 2}, {3})
    assert world.copy(a) == {"x": 1}
    world.heal()
    assert (world.copy(c), world.met["program loads the state"]) == ({"x": 1}, 1)


@pytest.mark.parametrize("after_us", range(0, 12_000, 750))
def test_a_write_at_the_moment_of_a_cut_is_done_once_and_keeps_its_result(world, after_us):
    a, c = world.join(1), world.join(3)
    reply = world.post(c, change_if("x", MISSING, 1))
    world.cluster.advance(after_us / 1e6)
    world.divide({1, 2}, {3})
    early = world.ask(a, change_if("x", 1, 2))
    world.heal()
    assert (reply.result, reply.error) == (True, None)
    assert world.copy(a) == world.copy(c) == {"x": 2 if early else 1}


def test_a_result_that_cannot_travel_is_said_to_be_lost(monkeypatch):
    monkeypatch.setattr("vsync.replication.writers._PLAIN", ())
    errors = set()
    for after_us in range(0, 12_000, 750):
        world = World()
        a, c = world.join(1), world.join(3)
        reply = world.post(c, change("x", 1))
        world.cluster.advance(after_us / 1e6)
        world.divide({1, 2}, {3})
        world.set(a, y=2)
        world.heal()
        errors.add(type(reply.error))
        assert world.copy(c) == {"x": 1, "y": 2}
    assert errors == {type(None), ResultLost}


def test_a_primary_view_without_the_newest_copy_says_so_until_it_is_back(world):
    a, c = world.join(1), world.join(3)
    world.divide({1, 2}, {3})
    world.set(a, x=1)
    world.divide({1}, {2, 3})
    for program in (c, world.join(2)):
        with pytest.raises(StateLost, match="resume"):
            world.copy(program)
    world.heal()
    assert (world.copy(c), generation(c)) == ({"x": 1}, generation(a))


def test_resume_goes_on_from_the_best_copy_in_a_new_generation(world):
    a, c = world.join(1), world.join(3)
    world.set(a, x=1)
    first = generation(a)
    world.divide({1, 2}, {3})
    world.set(a, x=2)
    world.divide({1}, {2, 3})
    b = world.join(2)
    assert world.resume(b) == world.copy(c) == {"x": 1}
    assert generation(b) == generation(c) != first
    world.heal()
    with pytest.raises(StateLost, match="lacks writes"):
        world.copy(a)
    assert (world.copy(a), generation(a)) == ({"x": 1}, generation(c))


def test_an_older_copy_does_not_go_on_when_the_newest_has_ended(world):
    a, c = world.join(1), world.join(3)
    world.divide({1, 2}, {3})
    world.set(a, x=1)
    world.end(a)
    world.heal()
    with pytest.raises(StateLost, match="resume") as raised:
        world.copy(c)
    assert "wait" not in str(raised.value), "no member can return"


def test_an_older_copy_does_not_go_on_when_the_witness_has_restarted(world):
    a, c = world.join(1), world.join(3)
    world.divide({1, 2}, {3})
    world.set(a, x=1)
    world.cluster.crash(2)
    world.cluster.partition({1}, {2, 3})
    world.cluster.restart(2)
    world.cluster.advance(4)
    assert world.cluster[3].view.primary
    with pytest.raises(StateLost):
        world.copy(c)
    world.heal()
    assert world.copy(c) == {"x": 1}


def test_a_joiner_does_not_begin_empty_while_a_member_is_out_of_sight(world):
    c = world.join(3)
    world.set(c, x=1)
    world.divide({1, 2}, {3})
    a = world.join(1)
    with pytest.raises(StateLost, match="wait until"):
        world.copy(a)
    world.heal()
    assert world.copy(a) == {"x": 1}


@pytest.mark.parametrize("how", ["the program ends", "the node leaves", "the node restarts"])
def test_when_all_members_have_ended_it_begins_empty_in_a_new_generation(world, how):
    c = world.join(3)
    world.set(c, x=1)
    if how == "the program ends":
        world.end(c)
    elif how == "the node leaves":
        world.cluster[3].leave()
    else:
        world.cluster.crash(3)
        world.cluster.restart(3)
    world.cluster.advance(4)
    a = world.join(1)
    assert world.copy(a) == {}
    assert generation(a) not in ("", generation(c))


@pytest.mark.parametrize("fate", ["dies", "stops", "stays through a view change"])
def test_a_transfer_outlives_its_sender(world, monkeypatch, fate):
    monkeypatch.setattr(transfer, "PIECE_BYTES", 10)
    monkeypatch.setattr(transfer, "STALLED_S", 2)
    programs = {1: world.join(1), 2: world.join(2)}
    world.set(programs[1], big="x" * 3000)
    late = world.join(1, wait=0)
    world.cluster.run_until(lambda: any(program.member.sending for program in programs.values()), 5)
    (sender,) = (node for node, program in programs.items() if program.member.sending)
    other = programs[3 - sender]
    if fate == "dies":
        programs[sender].end()
    elif fate == "stops":
        programs[sender].stalled_until = FOR_EVER
    else:
        world.cluster[3].leave()
    world.set(other, meanwhile=1)
    assert not late.member.active
    assert world.copy(late) == {"big": "x" * 3000, "meanwhile": 1}


def test_a_joiner_whose_only_sender_dies_is_told(world, monkeypatch):
    monkeypatch.setattr(transfer, "PIECE_BYTES", 10)
    a = world.join(1)
    world.set(a, big="x" * 3000)
    late = world.join(2, wait=0)
    world.cluster.run_until(lambda: a.member.sending, 5)
    a.end()
    with pytest.raises(StateLost):
        world.copy(late)
    assert world.resume(late) == {}


def test_a_stopped_member_holds_nobody_up(world):
    a, b = world.join(1), world.join(2)
    b.stalled_until = FOR_EVER
    world.divide({1, 2}, {3})
    world.set(a, x=1)
    world.heal()
    assert world.copy(world.join(3)) == {"x": 1}


def test_where_both_sides_may_act_the_one_that_loses_writes_is_told():
    world = World(2, "two_node")
    a, b = world.join(1), world.join(2)
    world.divide({1}, {2})
    world.set(a, x=1)
    world.set(b, y=2)
    world.heal()
    replies = [world.post(program) for program in (a, b)]
    world.cluster.advance(1)
    assert sorted(type(reply.error).__name__ for reply in replies) == ["NoneType", "StateLost"]
    assert world.copy(a) == world.copy(b) == ({"y": 2} if replies[0].error else {"x": 1})


def test_nodes_forget_a_state_with_its_last_member(world):
    for program in (world.join(1), world.join(2)):
        world.end(program)
    assert [node.core.groups.stream.epochs.records for node in world.cluster.nodes.values()] == [{}, {}, {}]


@pytest.mark.parametrize("ends", [0, 1])
def test_after_resume_the_state_lasts_while_any_member_does(world, ends):
    world.join(3)
    world.cluster.crash(3)
    world.cluster.advance(4)
    members = [world.join(1), world.join(2)]
    assert world.resume(members[0]) == world.copy(members[1]) == {}
    world.set(members[0], x=1)
    world.end(members[ends])
    assert world.copy(world.join(1)) == world.copy(members[1 - ends]) == {"x": 1}


def test_a_joiner_that_has_made_no_claim_yet_does_not_begin_empty(world):
    a = world.join(1)
    world.set(a, x=1)
    late = world.join(2, wait=0)
    late.stalled_until = world.cluster.scheduler.now + 2_000_000
    world.cluster.advance(0.5)
    world.end(a)
    with pytest.raises(StateLost):
        world.copy(late)


def test_a_transfer_is_pushed_to_its_receiver_alone(world):
    a, stopped = world.join(1), world.join(2)
    world.set(a, big=bytes(500_000))
    world.cluster.advance(1)
    stopped.stalled_until = FOR_EVER
    assert len(world.copy(world.join(3))["big"]) == 500_000
    assert sum(len(getattr(event, "data", b"")) for event in iter(lambda: stopped.group.take(0), None)) < 2000
