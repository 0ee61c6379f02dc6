"""A program releases a lock that has expired while its RESUME is unanswered, and then requests the name again."""

import contextlib

import pytest

import dlm
from dlm.session.keeping.moves import Moves
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted
from vsync.testing.mutants import FIRST


def without_quorum(stage):
    """The node has not sent the RESUME. Return what ends the delay."""
    stage.cluster.partition({1}, {2, 3})
    stage.crash(1)
    stage.cluster.restart(1)
    return stage.cluster.heal


def with_long_queue(stage):
    """The node has sent the RESUME, but the ring has not ordered it."""
    (holder,) = stage.programs.running
    holder.goes_to = None
    stage.stop(1)
    stage.start(1)
    stage.cluster.advance(LEASE_S)
    holder.goes_to = 1
    return stage.delay_messages(1)


def in_grace_period(stage):
    """The table has moved the lock, but the reply waits for the grace period of a restart of all nodes."""
    (holder,) = stage.programs.running
    (kept,) = holder.client.connection.keeper.locks.values()
    stage.stop_together(1, 2, 3)
    stage.cluster.advance((kept.place.until - holder.client.connection.clock_us()) / 1e6 - LEASE_S * 3 / 4)
    stage.start(1, 2, 3)
    return lambda: None


def hold_and_retry(stage, **options):
    """Return a kept lock, and the call that requests its name again after the loss. Both have the same owner."""
    holder, handles = stage.program(1), []

    async def work():
        held = await holder.client.acquire("r", keep=True)
        holder.got(held)
        handles.append(held)
        await held.wait_lost(None)
        assert held._kept.asking, "the RESUME must still be unanswered"
        with contextlib.suppress(dlm.LockLost):
            await held.release()
        return await holder.client.acquire("r", **options)

    retry = stage.begin(holder, work)
    stage.until(lambda: handles)
    return handles[0], retry


@fails_with(reverted(Moves.too_late, FIRST, "return []"))
@pytest.mark.parametrize("delay", [without_quorum, with_long_queue, in_grace_period])
def test_a_retry_does_not_deadlock_with_its_own_late_resume(delay):
    stage = KeepStage()
    held, retry = hold_and_retry(stage)
    end_delay = delay(stage)
    stage.until(lambda: held.released, 2 * KEEP_S)
    stage.cluster.advance(LEASE_S / 20)
    end_delay()
    ended_at = stage.cluster.now
    assert not isinstance(stage.result(retry), dlm.Deadlock)
    stage.takes_over(retry, held)
    assert retry.ended_at - ended_at < KEEP_S / 2, "the lock must not stay parked until it expires"


def test_an_unanswered_resume_does_not_delay_a_request_that_needs_a_quorum():
    stage = KeepStage()
    _, retry = hold_and_retry(stage, no_quorum="fail")
    without_quorum(stage)
    assert isinstance(stage.result(retry), dlm.NoQuorum)
