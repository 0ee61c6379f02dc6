"""A member reconnects to nodes that have no record of its state, although it may lack confirmed writes."""

import pytest

from tests.vsync.scenarios.replica_world import resume_write_and_exit
from tests.vsync.scenarios.replica_world import world as world
from vsync.errors import StateLost
from vsync.ipc.reply import Reply
from vsync.replication import recovery


def errors_of_two_reads(world, program):
    world.cluster.run_until(lambda: program.member.current, 20)
    errors = []
    for _ in range(2):
        program.driver.calls.start(None, (read := Reply()).settle)
        world.cluster.run_until(read.done, 20)
        errors.append(read.error and type(read.error))
    return errors


@pytest.mark.parametrize("has_missed_a_write", [True, False])
def test_a_loss_is_reported_even_if_the_only_record_was_in_a_lost_file(world, monkeypatch, has_missed_a_write):
    monkeypatch.setattr(recovery, "RETURNING_S", 1)
    survivor, writer = world.join(1), world.join(2)
    world.write(survivor, 1)
    if not has_missed_a_write:
        world.exit(writer)
        world.cluster.advance(1)
    world.cut(survivor)
    if has_missed_a_write:
        world.write(writer, 2)
        writer.end()
        world.cluster.advance(1)
    world.crash_all(files=None)
    world.reconnect(survivor)
    errors = errors_of_two_reads(world, survivor)
    assert (errors, survivor.log.entries) == ([StateLost, None], [1])  # the nodes cannot tell the cases apart


def test_a_member_that_resume_has_given_up_gets_an_error_at_another_node(world):
    survivor = world.join(3)
    world.write(survivor, 1)
    world.cluster[3].crash()
    world.cluster.advance(3)
    resume_write_and_exit(world)
    survivor.node = world.cluster[1]
    assert (errors_of_two_reads(world, survivor), survivor.log.entries) == ([StateLost, None], [1])


def test_a_member_that_resume_has_given_up_gets_an_error_if_its_node_has_lost_the_record(world):
    survivor = world.join(3)
    world.write(survivor, 1)
    world.cluster.advance(1.2)
    world.cluster[3].crash()
    world.cluster[3].replicas = None
    world.cluster.advance(3)
    resume_write_and_exit(world)
    world.start([3])
    assert (errors_of_two_reads(world, survivor), survivor.log.entries) == ([StateLost, None], [1])


def test_a_loss_is_also_reported_to_a_member_that_has_not_asked_for_the_new_generation(world):
    behind, ahead = world.join(3), world.join(3)
    world.cut(behind)
    world.write(ahead, 1)
    world.cluster[3].crash()
    world.cluster.advance(3)
    resume_write_and_exit(world)
    behind.node = ahead.node = world.cluster[1]
    world.reconnect(behind)
    assert [errors_of_two_reads(world, each) for each in (behind, ahead)] == 2 * [[StateLost, None]]


@pytest.mark.parametrize("absence", ["leave", "crash"])
def test_a_member_that_has_missed_nothing_continues_at_another_node_without_an_error(world, absence):
    member = world.join(3)
    world.write(member, 1)
    generation = member.generation
    getattr(world.cluster[3], absence)()
    world.cluster.advance(15)  # longer than a place is held
    member.node = world.cluster[1]
    assert (errors_of_two_reads(world, member), member.generation) == ([None, None], generation)
