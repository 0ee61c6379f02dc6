"""A stop that completed gracefully never counts as a failure (M23)."""

import pytest

from dlm.node.restarts.late_goodbye import LateGoodbye
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted
from vsync.testing.mutants import FIRST

SAYS_NOTHING = reverted(LateGoodbye.say, FIRST, "return")


def with_recovery(nodes=3):
    """Return a stage whose last node holds ``r`` in a lockspace with ``recovery``, and that lock's program."""
    stage = KeepStage(nodes)
    program = stage.program(1)
    stage.call(program, lambda: program.client.create_space("disks", recovery=True))
    return stage, *stage.holder(remote=False, keep=None, space="disks", node=nodes)


def release(stage, program, held):
    stage.call(program, lambda: held.release(wait=True))


def cut_off(stage):
    stage.cluster.partition([1, 2], [3])
    stage.until(lambda: not stage.cluster[3].view.primary)


def is_granted(stage):
    waiter, until = stage.waiter(node=1, space="disks"), stage.cluster.now + KEEP_S
    stage.until(lambda: waiter.ended() or stage.cluster.now > until)
    return waiter.ended() and waiter.result.valid


@fails_with(SAYS_NOTHING)
@pytest.mark.parametrize(("nodes", "is_late"), [(3, False), (3, True), (5, False)])
def test_nodes_that_stop_one_after_another_need_no_recovery(nodes, is_late):
    stage, program, held = with_recovery(nodes)
    if not is_late:
        release(stage, program, held)
    for node in range(1, nodes + 1):
        stage.stop(node)
    if is_late:
        stage.start(1, 2)
        stage.start(3)
    else:
        stage.start(*range(1, nodes + 1))
    assert is_granted(stage)
    assert not stage.locks.lockers[1].table.failures.all


@fails_with(reverted(LateGoodbye.to_save, " or (replica.frozen and self._was_idle)", ""))
def test_an_idle_node_that_is_stopped_after_the_crash_of_another_needs_no_recovery():
    stage, program, held = with_recovery()
    release(stage, program, held)
    stage.stop(1)
    stage.crash(2)
    stage.cluster[3].peer_gone(2)
    stage.until(lambda: not stage.cluster[3].view.primary)
    stage.stop(3)
    stage.start(1, 2, 3)
    assert is_granted(stage)


def test_the_goodbye_outlasts_a_start_without_a_quorum():
    stage, *_ = with_recovery()
    for node in (1, 2, 3):
        stage.stop(node)
    stage.cluster.restart(3)
    stage.until(lambda: stage.cluster[3].view is not None)
    stage.stop(3)
    stage.start(1, 2, 3)
    assert is_granted(stage)


@fails_with(reverted(LateGoodbye.frozen, "not has_holders and ", ""))
def test_a_holder_that_a_partition_has_interrupted_still_needs_recovery():
    stage, *_ = with_recovery()
    stage.cluster.partition([1, 2], [3])
    for node in (1, 2):  # so node 3 notices it within its lease
        stage.cluster[3].peer_gone(node)
    cut_off(stage)
    stage.stop(3)
    stage.cluster.heal()
    stage.start(3)
    assert not is_granted(stage)


@fails_with(reverted(LateGoodbye.frozen, " and self._replica.now < self._replica.lease.given_until", ""))
def test_a_holder_that_has_given_up_during_a_stall_of_its_node_still_needs_recovery():
    stage, program, held = with_recovery()
    stage.cluster[3].pause()
    stage.cluster.partition([1, 2], [3])
    stage.cluster.advance(2 * LEASE_S)
    stage.begin(program, held.release)
    stage.cluster.advance(LEASE_S / 4)
    stage.cluster[3].resume()
    cut_off(stage)
    stage.stop(3)
    stage.cluster.heal()
    stage.start(3)
    assert not is_granted(stage)


@fails_with(reverted(LateGoodbye.to_save, " and replica.is_pause_timely", ""))
def test_a_stalled_node_that_is_stopped_before_it_notices_its_failure_still_needs_recovery():
    """In the view that it still has, its stop takes the quorum, so it pauses."""
    stage, *_ = with_recovery()
    stage.stop(1)
    stage.cluster[3].pause()
    stage.cluster.partition([1, 2], [3])
    stage.start(1)
    stage.cluster.advance(LEASE_S)
    stage.cluster[3].resume()
    stage.stop(3)
    stage.cluster.heal()
    stage.start(3)
    assert not is_granted(stage)


def fail_by_partition(stage):
    cut_off(stage)
    stage.cluster.advance(LEASE_S)
    stage.cluster.heal()
    stage.until(lambda: stage.locks.lockers[3].replica.open)


def stop_and_start(stage):
    for node in (1, 2, 3):
        stage.stop(node)
    stage.start(1, 2, 3)


@fails_with(
    reverted(LateGoodbye.say, " or position <= goodbye.after", ""),
    reverted(LateGoodbye.say, " & ~still_needed.get(space, 0)", ""),
)
def test_a_goodbye_does_not_clear_an_earlier_failure_of_the_same_process():
    stage, *_ = with_recovery()
    fail_by_partition(stage)
    stop_and_start(stage)
    assert not is_granted(stage)


@fails_with(reverted(LateGoodbye.say, "incarnation != goodbye.incarnation or ", ""))
def test_a_goodbye_does_not_clear_a_failure_of_the_next_process():
    stage, program, held = with_recovery()
    release(stage, program, held)
    stop_and_start(stage)
    stage.holder(remote=False, keep=None, space="disks", node=3)
    fail_by_partition(stage)
    assert not is_granted(stage)
