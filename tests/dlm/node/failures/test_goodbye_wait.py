"""A stop that completed gracefully does not count as a failure, unless a recovery may have begun (M20)."""

import pytest

import dlm
from dlm.node.failures.goodbye_wait import KEEP_TIMES, GoodbyeWait
from dlm.node.restarts.saving import Saving
from dlm.table.copies import saved_table
from dlm.table.failures import Failures
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, reverted
from vsync.testing.observations import Noted

WAIT_S = KEEP_TIMES * KEEP_S


def with_recovery(nodes=3, at=None):
    """Return a stage whose last node holds ``r`` in a lockspace with ``recovery``, and the holder with its lock."""
    stage = KeepStage(nodes)
    program = stage.program(1)
    stage.call(program, lambda: program.client.create_space("disks", recovery=True))
    return stage, *stage.holder(remote=False, keep=None, space="disks", node=at or nodes)


def stop(stage, *nodes):
    for node in nodes:
        stage.stop(node)


def recoverer(stage, node=2):
    """Return the call of an application that waits for a failure."""
    program = stage.program(node)
    return stage.begin(program, stage.open(program, "disks").next_recovery)


def is_granted(stage):
    waiter, until = stage.waiter(node=1, space="disks"), stage.cluster.now + 3 * LEASE_S
    stage.until(lambda: waiter.ended() or stage.cluster.now > until)
    return waiter.ended() and waiter.result.valid


def lose_quorum_by_crash(stage):
    stage.stop(1)
    stage.crash(2)
    stage.until(lambda: not stage.cluster[3].view.primary)


@pytest.mark.parametrize("first", [(1, 2, 3), (1, 3), (1, 2)], ids=str)
def test_nodes_that_stop_one_after_another_need_no_recovery(first):
    stage, *_ = with_recovery()
    stop(stage, 1, 2, 3)
    stage.start(*first)
    stage.start(*{1, 2, 3} - set(first))
    assert is_granted(stage)
    assert not any(locker.table.failures for locker in stage.locks.lockers.values())


def test_an_application_hears_nothing_of_a_node_that_returns_during_the_wait():
    stage, *_ = with_recovery()
    stop(stage, 1, 2, 3)
    stage.start(1, 2)
    told, program = recoverer(stage), stage.program(1)
    disks = stage.open(program, "disks")
    stage.cluster.advance(WAIT_S - 2 * LEASE_S)
    assert [each.ready for each in stage.call(program, disks.recoveries)] == [False]
    refusal = stage.call(program, lambda: disks.recovered(3))
    assert (type(refusal), refusal.code) == (dlm.InvalidRequest, "early")
    stage.start(3)
    assert is_granted(stage)
    assert not told.ended()


def test_the_wait_passes_to_the_nodes_that_join():
    stage, *_ = with_recovery(5)
    stop(stage, 1, 2, 3, 4, 5)
    stage.start(1, 2, 3)
    stage.start(4)
    for node in (1, 2, 3):
        stage.stop(node)
        stage.start(node)
    told = recoverer(stage, 4)
    stage.start(5)
    assert is_granted(stage)
    assert not told.ended()


def test_a_goodbye_also_counts_for_a_table_that_has_stayed_in_memory():
    stage, *_ = with_recovery(5, at=4)
    stop(stage, 1, 2, 3, 4)
    stage.start(1, 4)
    assert stage.origin(1) == "running"
    assert is_granted(stage)


def test_a_node_that_stays_away_needs_recovery_after_the_wait():
    stage, *_ = with_recovery()
    stop(stage, 1, 2, 3)
    stage.start(1, 2)
    began, told = stage.cluster.now, recoverer(stage)
    stage.cluster.advance(WAIT_S + LEASE_S)
    assert told.ended()
    assert told.ended_at - began == pytest.approx(WAIT_S, abs=LEASE_S)


@fails_with(reverted(GoodbyeWait.covers, " and failure.node not in wait.returned", ""))
def test_a_node_that_returns_without_a_goodbye_needs_recovery_without_the_wait():
    stage, *_ = with_recovery()
    stop(stage, 1, 2)
    stage.crash(3)
    stage.start(1, 2)
    told = recoverer(stage)
    stage.start(3)
    assert not is_granted(stage)
    assert told.ended()


@fails_with(reverted(saved_table.goodbyes_in, "report.goodbye == wait.ring", "report.goodbye != NO_RING"))
def test_a_goodbye_does_not_count_for_a_later_membership():
    """The node has started, has held the lock again, and has crashed. Then it gets its earlier goodbye back."""
    stage, *_ = with_recovery()
    stop(stage, 1, 2, 3)
    stage.cluster.restart(3)
    earlier = stage.locks.lockers[3].saving.table
    stage.start(1, 2)
    stage.until(lambda: stage.locks.lockers[3].replica.open)
    stage.holder(remote=False, keep=None, space="disks", node=3)
    stop(stage, 1, 2)
    stage.crash(3)
    stage.start(1, 2)
    stage.cluster.restart(3)
    stage.locks.lockers[3].saving.table = earlier
    stage.until(lambda: stage.locks.lockers[3].replica.open)
    assert not is_granted(stage)


def test_a_second_restore_does_not_reopen_the_wait():
    stage, *_ = with_recovery()
    stop(stage, 1, 2, 3)
    stage.start(1, 2)
    stage.result(recoverer(stage))
    stage.stop_together(1, 2)
    stage.start(1, 2, 3)
    assert not is_granted(stage)


@fails_with(reverted(Failures.withdraw, "(each.node, each.position) == (member.node, position)", "True"))
def test_a_goodbye_does_not_withdraw_an_earlier_failure_of_the_same_process():
    stage, *_ = with_recovery()
    stage.cluster.partition([1, 2], [3])
    stage.until(lambda: len(stage.cluster[1].view.members) == 2)
    stage.cluster.heal()
    stage.until(lambda: len(stage.cluster[1].view.members) == 3 and stage.locks.lockers[3].replica.open)
    stop(stage, 1, 2, 3)
    stage.start(1, 2, 3)
    assert not is_granted(stage)


def test_a_node_that_the_others_have_excluded_has_failed_although_it_is_then_stopped():
    stage, program, held = with_recovery()
    stage.call(program, lambda: held.release(wait=True))
    stage.cluster.partition([1, 2], [3])
    stage.until(lambda: not stage.cluster[3].view.primary and len(stage.cluster[1].view.members) == 2)
    stage.stop(3)
    stage.cluster.heal()
    stage.start(3)
    assert not is_granted(stage)


@fails_with(reverted(Saving.pieces, "not (replica.frozen and self._has_interrupted)", "True"))
def test_a_holder_that_a_crash_has_interrupted_still_needs_recovery():
    stage, *_ = with_recovery()
    lose_quorum_by_crash(stage)
    stage.stop(3)
    stage.start(1, 2, 3)
    assert not is_granted(stage)


def test_a_node_without_such_a_holder_needs_no_recovery_after_the_crash_of_another():
    stage, program, held = with_recovery()
    stage.call(program, lambda: held.release(wait=True))
    stage.holder(remote=False, node=3)
    lose_quorum_by_crash(stage)
    stage.stop(3)
    stage.start(1, 2, 3)
    assert is_granted(stage)


def test_the_goodbye_outlasts_a_start_without_a_quorum():
    stage, *_ = with_recovery()
    stop(stage, 1, 2, 3)
    stage.cluster.restart(3)
    stage.until(lambda: stage.cluster[3].view is not None)
    stage.stop(3)
    stage.start(1, 2, 3)
    assert is_granted(stage)


@fails_with(reverted(Saving.stopping, FIRST, "return"))
def test_a_holder_whose_lease_a_crash_has_ended_needs_recovery_although_the_stop_precedes_the_view():
    stage, _, held = with_recovery()
    stage.stop(1)
    stage.crash(2)
    stage.until(lambda: not would_be_valid(held))
    assert stage.cluster[3].view.primary
    stage.stop(3)
    stage.start(1, 2, 3)
    assert not is_granted(stage)


def test_a_view_that_interrupts_the_join_of_a_returning_node_makes_nothing_wait():
    """The new membership ends without a goodbye, but it has had no table, and so its failure affects no name."""
    stage, *_ = with_recovery(5, at=4)
    stop(stage, 1, 2, 3, 4, 5)
    stage.start(1, 2, 3)
    told, failed = recoverer(stage), []
    stage.cluster.trace.subscribe(Noted, lambda event: event.name == "dlm.failed" and failed.append(event.fields))
    stage.cluster.restart(4)
    returning = stage.locks.lockers[4].replica
    returning.on_chunk = lambda message: None
    stage.until(lambda: returning.joiner is not None)
    stage.cluster.restart(5)
    stage.until(lambda: len(stage.cluster[4].view.members) == 5)
    del returning.on_chunk
    stage.until(lambda: all(locker.replica.open for locker in stage.locks.lockers.values()))
    assert {each["target"] for each in failed} == {4}
    assert is_granted(stage)
    assert not told.ended()
    assert not any(locker.table.failures for locker in stage.locks.lockers.values())
