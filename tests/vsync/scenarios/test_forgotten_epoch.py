"""A disconnected member has missed an epoch that began in its own ring, and all nodes forget that in a crash."""

from __future__ import annotations

from random import Random

import pytest

from tests.lab.ring.groups.snapshots.volume import Volume
from tests.mutation import fails_with, reverted
from tests.vsync.scenarios.replica_world import resume_write_and_exit
from tests.vsync.scenarios.replica_world import world as world
from vsync.replication import recovery
from vsync.replication.recovery import Recovery
from vsync.services.groups import restarts
from vsync.services.groups.epochs import Epochs
from vsync.services.groups.last_claims import Claims, LastClaims
from vsync.services.groups.service import GroupService


@fails_with(reverted(LastClaims.accepted, "group in self._last or ", ""))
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


def two_members(world):
    """Both run at the last node, so no other node expects a replica."""
    node = max(world.cluster.nodes)
    survivor, writer = world.join(node), world.join(node)
    world.write(survivor, 1)
    return survivor, writer


def assert_lost(world, survivor):
    world.reconnect(survivor)
    assert (survivor.member.lost, survivor.member.current, survivor.log.entries) == (True, False, [1])


@fails_with(reverted(Claims.last, "place for name, place in self.listed if name == group", "place for place in ()"))
def test_a_quorum_without_the_writers_node_does_not_lose_a_confirmed_write(world):
    survivor, writer = two_members(world)
    world.miss_a_write(survivor, writer)
    world.crash_all([1, 2])
    assert_lost(world, survivor)
    world.start([3])
    assert not survivor.member.current


@pytest.mark.parametrize("world", [5], indirect=True)
def test_a_later_epoch_survives_a_power_failure_of_five_nodes(world):
    survivor, writer = two_members(world)
    world.miss_a_write(survivor, writer)
    world.crash_all([1, 2, 3], files="synced_replicas")
    assert_lost(world, survivor)


@fails_with(reverted(Claims.last, "END_OF_RING", "0"))
def test_a_node_without_its_file_proves_nothing(world):
    survivor, writer = two_members(world)
    world.miss_a_write(survivor, writer)
    world.crash_all([1, 2], files=None)
    assert_lost(world, survivor)


@fails_with(reverted(GroupService._request_sends, "if is_too_early or", "if"))
def test_a_write_waits_until_all_nodes_have_synced_its_epoch(world, monkeypatch):
    monkeypatch.setattr(restarts, "SYNC_EVERY_US", 5_000_000)
    survivor, writer = two_members(world)
    world.cut(writer)
    world.cut(survivor)
    world.reconnect(writer)  # this epoch is synced immediately, so the next one is not
    world.reconnect(survivor)
    world.miss_a_write(survivor, writer)
    world.crash_all([1, 2])
    assert_lost(world, survivor)


def test_a_copy_does_not_replace_a_generation_that_began_after_its_record_had_expired(world, monkeypatch):
    monkeypatch.setattr(restarts, "HOLD_US", 500_000)
    survivor = world.join(3)
    world.write(survivor, 1)
    world.cut(survivor)
    world.cluster.advance(1)
    writer = world.join(3)
    world.write(writer, 2)
    writer.end()
    survivor.node = world.cluster[1]
    world.crash_all([1, 2])
    assert writer.log.entries == [2]
    assert_lost(world, survivor)


def test_a_member_that_has_missed_nothing_continues_with_any_quorum(world):
    member = world.join(3)
    world.write(member, 1)
    generation, member.node = member.generation, world.cluster[1]
    world.crash_all([1, 2])
    world.write(member, 2)
    assert (member.generation, member.log.entries) == (generation, [1, 2])


@pytest.mark.parametrize("absence", ["crash", "stop", "partition"])
@fails_with(reverted(Epochs._doubt_revived, "self.bars_given_up", "False"))
def test_a_member_that_resume_has_given_up_does_not_continue_when_its_node_returns(world, monkeypatch, absence):
    monkeypatch.setattr(recovery, "RETURNING_S", 1)
    cluster, survivor = world.cluster, world.join(3)
    world.write(survivor, 1)
    cluster.advance(1.2)  # the node stores that it expects the member
    {"crash": cluster[3].crash, "stop": cluster[3].leave, "partition": lambda: cluster.partition([1, 2], [3])}[
        absence
    ]()
    cluster.advance(3)
    resume_write_and_exit(world)
    cluster.heal()
    world.start([3])
    assert (survivor.member.lost, survivor.member.current) == (True, False)
    survivor.resume()
    world.write(survivor, 3)
    assert survivor.log.entries == [1, 3]


@fails_with(reverted(Epochs.claim, "if self.bars_given_up", "if False"))
def test_a_member_that_resume_has_given_up_after_a_crash_of_all_nodes_does_not_continue(world):
    survivor = world.join(3)
    world.write(survivor, 1)
    world.cluster.advance(1.2)
    world.crash_all([1, 2])
    resume_write_and_exit(world)
    world.start([3])
    assert (survivor.member.lost, survivor.member.current) == (True, False)
