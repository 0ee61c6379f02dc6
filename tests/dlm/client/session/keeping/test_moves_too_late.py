"""A program releases a lock that has expired while its RESUME is unanswered, and then requests the name again."""

import contextlib

import pytest

import dlm
from dlm.client.session.keeping.moves import Moves
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from vsync.flows.deadline import GRACE_S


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
    (kept,) = holder.client._connection.keeper.locks.values()
    stage.stop_together(1, 2, 3)
    stage.cluster.advance((kept.place.until - holder.client._connection.clock_us()) / 1e6 - LEASE_S * 3 / 4)
    stage.start(1, 2, 3)
    return lambda: None


def hold_and_retry(stage, before_retry=None, **options):
    """Return a kept lock, and the call that requests its name again after the loss. Both have the same owner."""
    holder, handles = stage.program(1), []

    async def work():
        held = await holder.client.acquire("r", keep=True)
        holder.got(held)
        handles.append(held)
        await held.wait_lost(None)
        assert held._record.kept.asking, "the RESUME must still be unanswered"
        with contextlib.suppress(dlm.LockLost):
            await held.release()
        if before_retry is not None:
            await before_retry(holder.client)
        return await holder.client.acquire("r", **options)

    retry = stage.begin(holder, work)
    stage.until(lambda: handles)
    return handles[0], retry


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


def delay_reply(stage, monkeypatch, held):
    """The RESUME succeeds too late, and the client does not get the reply yet. Return what delivers it."""
    answered, late = Moves._answered, []
    monkeypatch.setattr(Moves, "_answered", lambda *args: late.append(args))
    heal = without_quorum(stage)
    stage.until(lambda: held.released, 2 * KEEP_S)
    heal()
    stage.until(lambda: late)
    return lambda: answered(*late[0])


def test_the_timeout_ends_the_wait_for_a_late_resume(monkeypatch):
    stage, timeout = KeepStage(), 2 * GRACE_S
    held, retry = hold_and_retry(stage, timeout=timeout)
    delay_reply(stage, monkeypatch, held)
    waits_since = stage.cluster.now
    assert isinstance(stage.result(retry), dlm.LockTimeout)
    assert retry.ended_at - waits_since == pytest.approx(timeout, abs=LEASE_S / 2)


def test_a_second_request_after_the_loss_does_not_take_the_fast_path():
    async def fail_once(client):
        with pytest.raises(dlm.NoQuorum):
            await client.acquire("r", no_quorum="fail")

    stage = KeepStage()
    held, retry = hold_and_retry(stage, fail_once)
    heal = without_quorum(stage)
    stage.until(lambda: held.released, 2 * KEEP_S)
    stage.cluster.advance(LEASE_S / 20)
    heal()
    assert not isinstance(stage.result(retry), dlm.Deadlock)
    stage.takes_over(retry, held)
