"""Moves of kept locks in combination with breaks, lock delays, the cache and a lost quorum."""

import os

import pytest

import dlm
from dlm.client.session.keeping.keeper import Keeper
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.requests import lock_requests
from dlm.table.grants import kept_locks
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, reverted


def test_a_break_follows_a_lock_into_a_session_with_the_same_number(monkeypatch):
    stage = KeepStage()
    holder, held = stage.holder(remote=False)
    operator = stage.program(2)
    stage.call(operator, operator.client.open)
    monkeypatch.setattr(stage.programs, "new_number", lambda number=holder.channel.end.number: number)
    # The node answers, but crashes before its holder or the table hears of the break.
    monkeypatch.setattr(stage.locks.lockers[1].taken, "begin", lambda handle: None)
    call = stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.cluster.advance(LEASE_S / 4)
    stage.crash(1)
    stage.start(1)
    assert [each.fence for each in stage.result(call)] == [held.fence]
    assert held.lost.reason == "broken"


def test_a_lockspace_that_was_missing_for_an_earlier_lock_does_not_cost_a_later_one():
    stage = KeepStage()
    holder, earlier = stage.holder(remote=False, space="s")
    stage.crash(1, 2, 3)
    stage.cluster.restart(1)
    # Without a quorum, the request to open the lockspace is unanswered until the lock has expired.
    stage.until(lambda: not holder.client._connection.keeper.locks, 2 * KEEP_S)
    assert isinstance(stage.call(holder, earlier.release), dlm.LockLost)
    stage.start(2, 3)
    client = stage.open(holder, "s")
    held = stage.call(holder, lambda: client.acquire("r", keep=True))
    waiter = stage.waiter(space="s")
    stage.cluster.partition({1}, {2, 3})
    stage.until(stage.parked)
    stage.cluster.heal()
    stage.outlives(held, waiter, at=1)


def test_all_locks_of_a_missing_lockspace_are_lost_before_their_keep_time_is_over():
    stage = KeepStage()
    holder = stage.program(1)
    client = stage.open(holder, "s")
    locks = [stage.call(holder, lambda name=name: client.acquire(name, keep=True)) for name in "abc"]
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    stage.until(lambda: not any(held.valid for held in locks), LEASE_S)


def fill_name_during_restart(monkeypatch):
    """Waiters reach the limit of the name at the restarted node before its holder returns."""
    monkeypatch.setattr("dlm.node.locks.handles.LOCKS_PER_NAME", 2)
    stage = KeepStage()
    holder, held = stage.holder(remote=False, keep=None)
    holder.goes_to = None
    stage.stop(1)
    stage.start(1)
    waiter, _ = stage.waiter(node=1), stage.waiter(node=1)
    holder.goes_to = 1
    return stage, holder, held, waiter


def test_waiters_that_fill_a_name_do_not_keep_its_holder_from_resuming(monkeypatch):
    stage, holder, held, waiter = fill_name_during_restart(monkeypatch)
    stage.outlives(held, waiter, at=1)
    stage.call(holder, held.release)
    stage.takes_over(waiter, held)


def test_a_lock_stays_kept_in_the_table_while_its_name_exceeds_the_limit(monkeypatch):
    stage, _, held, _ = fill_name_during_restart(monkeypatch)
    stage.until(lambda: not stage.parked())
    stage.cluster.advance(LEASE_S)
    assert (held.valid, held.kept, len(stage.kept())) == (True, False, 1)


@pytest.mark.parametrize("is_recorded", [True, False])
def test_the_exit_of_a_local_program_frees_a_kept_lock_only_if_the_daemon_records_it(monkeypatch, is_recorded):
    stage = KeepStage()
    holder, _ = stage.holder(remote=False)
    waiter = stage.waiter()
    if not is_recorded:  # the server reports a hang-up to the core only after it has written the lease page
        monkeypatch.setattr(stage.cluster[1], "hung_up", lambda session: None)
    holder.goes_to = None
    holder.channel.hang_up()
    stage.cluster.advance(LEASE_S / 2)
    assert (waiter.ended(), len(stage.parked())) == ((True, 0) if is_recorded else (False, 1))


def resumed_too_late(stage):
    """Node 1 restarts behind a network partition, which heals just after the handle has expired."""
    holder, held = stage.holder(remote=False)
    stage.call(holder, lambda: holder.client.set_space("default", lock_delay=KEEP_S))
    waiter = stage.waiter()
    stage.cluster.partition({1}, {2, 3})
    stage.crash(1)
    stage.cluster.restart(1)
    stage.until(lambda: not held.valid)
    lost_at = stage.cluster.now
    stage.cluster.heal()
    stage.until(lambda: held._record.kept.resumed)
    return holder, held, waiter, lost_at


@fails_with(reverted(Keeper._advance_lost, "now < release_at", "False"))
def test_a_late_resume_does_not_skip_the_lock_delay():
    stage = KeepStage()
    _, held, waiter, lost_at = resumed_too_late(stage)
    assert not stage.takes_over(waiter, held).value_valid
    assert waiter.ended_at - lost_at >= KEEP_S


def test_a_release_ends_that_delay_and_writes_no_value():
    stage = KeepStage()
    holder, held, waiter, lost_at = resumed_too_late(stage)
    stage.cluster.advance(LEASE_S / 4)
    held.value = "too late"
    assert isinstance(stage.call(holder, held.release), dlm.LockLost)
    assert stage.takes_over(waiter, held).value == b""
    assert waiter.ended_at - lost_at < 2 * KEEP_S


@pytest.mark.parametrize("call", ["release", "write", "resign"])
def test_a_release_without_a_quorum_returns_after_the_keep_time(call):
    stage = KeepStage()
    holder, held = stage.holder(remote=False)
    term = stage.call(holder, holder.client.election("e", keep=True).campaign)
    if call == "write":
        held.value = "7"
    stage.cluster.partition({1}, {2}, {3})
    stage.cluster.advance(LEASE_S)
    result = stage.call(holder, term.resign if call == "resign" else lambda: held.release(wait=True))
    assert isinstance(result, dlm.NotConnected) if call == "write" else result is None
    stage.cluster.heal()
    stage.until(lambda: stage.locks.lockers[1].replica.open and len(stage.kept()) <= 1)


def test_a_leader_that_is_not_kept_can_resign_just_after_the_quorum_is_lost():
    stage = KeepStage()
    leader = stage.program(1)
    term = stage.call(leader, leader.client.election("e").campaign)
    rival = stage.program(2)
    stage.begin(rival, rival.client.election("e").campaign)
    stage.cluster.advance(LEASE_S / 4)
    stage.crash(2, 3)
    assert term.valid
    stage.until(stage.begin(leader, term.resign).ended, 2 * LEASE_S)


@fails_with(reverted(lock_requests._require_unsealed, FIRST, "return"))
def test_a_value_is_not_reported_as_written_after_a_break_that_the_holder_has_missed():
    stage = KeepStage()
    holder, held = stage.holder()
    waiter, operator = stage.waiter(), stage.program(2)
    holder.channel.end.send = lambda frame: None
    stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.cluster.advance(LEASE_S / 4)
    held.value = "7"
    release = stage.begin(holder, lambda: held.release(wait=True))
    stage.cluster.advance(LEASE_S / 4)
    holder.reset(goes_to=2)
    assert isinstance(stage.result(release), dlm.NotConnected)
    assert stage.takes_over(waiter, held).value == b""


@fails_with(reverted(KeptLocks._current_token, FIRST, "return ()"))
def test_a_cached_lock_has_its_current_token_while_parked_and_after_the_restart():
    stage = KeepStage()
    operator, _ = stage.holder(remote=False, mode="NL", keep=False, node=2)
    holder = stage.program(1)

    async def use_repeatedly():
        while not (held := await holder.client.acquire("r", cache=True))._record.entry.uses:
            await held.release()
        return held

    def tokens():
        holders = stage.call(operator, lambda: operator.client.show("r", fresh=True)).holders
        return [each.fence for each in holders if each.mode is dlm.Mode.EX]

    held = stage.call(holder, use_repeatedly)
    stage.stop(1)
    assert tokens() == [held.fence]
    stage.start(1)
    stage.until(lambda: not stage.kept())
    assert tokens() == [held.fence]
    assert stage.call(operator, lambda: operator.client.break_lock("r", fence=held.fence))
    assert held.lost.reason == "broken"


def answer(stage, reply):
    stage.until(reply.done)
    return reply.error.code if reply.error else reply.result


def readers_with_one_secret(stage):
    secret, readers = os.urandom(16), [stage.holder(False, mode, False)[1] for mode in ("PR", "CR")]
    keeps = (held._session.request("keep", {"h": held._serial, "secret": secret}) for held in readers)
    return secret, readers[0]._session, keeps


def test_one_secret_is_refused_for_a_second_lock_on_a_name():
    stage = KeepStage()
    _, _, keeps = readers_with_one_secret(stage)
    assert "keep_us" in answer(stage, next(keeps))
    assert answer(stage, next(keeps)) == "exists"


@fails_with(reverted(kept_locks.resume, "(each.fence, each.key)", "0"))
def test_the_tables_stay_equal_if_two_concurrent_requests_use_one_secret():
    stage = KeepStage()
    secret, session, keeps = readers_with_one_secret(stage)
    assert all("keep_us" in answer(stage, reply) for reply in list(keeps))
    answer(stage, session.request("resume", {"name": b"r", "h": 100, "secret": secret, "move": 1}))
    stage.stop(3)
    stage.start(3)
    answer(stage, session.request("resume", {"name": b"r", "h": 101, "secret": secret, "move": 2}))
    assert len({frozenset((lock.key, lock.mode) for lock in stage.kept(node)) for node in (1, 2, 3)}) == 1


@pytest.mark.parametrize("flags", [dlm.Flag.CONVDEADLK, dlm.Flag(0)])
def test_a_conversion_whose_reply_was_lost_does_not_hide_a_demotion(flags):
    stage = KeepStage()
    holder, held = stage.holder(mode="PR")
    rival, theirs = stage.holder(remote=False, mode="PR", node=3)
    if flags:
        stage.begin(rival, lambda: theirs.convert("EX"))
        stage.cluster.advance(LEASE_S / 10)
    conversion = stage.begin(holder, lambda: held.convert("EX", flags=flags))
    stage.cluster.advance(LEASE_S / 10)
    assert theirs.mode is (dlm.Mode.EX if flags else dlm.Mode.PR)
    holder.cut_off()
    stage.call(rival, lambda: theirs.release(wait=True))
    holder.reset(goes_to=2)
    assert stage.result(conversion) is None
    assert (held.mode, dlm.Outcome.DEMOTED in held.outcome) == (dlm.Mode.EX, bool(flags))
