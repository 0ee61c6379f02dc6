"""What a program sees of a lock whose time has run out between two sessions (M8 and M27)."""

import contextlib
import math

import pytest

import dlm
from dlm.client.session.core import states
from dlm.client.session.core.kept import Kept
from dlm.client.session.handle import LockHandle
from dlm.client.session.keeping import keeps
from dlm.client.session.keeping.keeper import Keeper
from dlm.client.session.keeping.moves import Moves
from dlm.client.session.keeping.verdicts import Verdicts
from dlm.protocol.restart_limits import MAX_TICKETS_PER_SESSION, OVERDUE_US
from tests.dlm.client.session.keeping.faults import (
    FAULTS,
    LONG_S,
    TICKET_S,
    InBlock,
    crash,
    holding,
    is_free,
    outage,
    partition,
    stall,
    takes_and_releases,
)
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, named, reverted

# -- the rule


@pytest.mark.parametrize("keep", [None, True])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.long(except_every=3)
def test_a_lock_that_nobody_requests_continues_with_its_token(fault, keep):
    stage, program, held = holding(keep)
    fence, end = held.fence, fault(stage)
    assert (held.valid, held.suspended, held.lost.reason) == (False, True, "lease")
    end()
    assert stage.call(program, held.wait_valid) is True
    assert held.fence == fence
    assert not is_free(stage)


@pytest.mark.parametrize("keep", [None, True])
@pytest.mark.parametrize("fault", [crash, stall, partition])
@pytest.mark.long(except_every=3)
def test_a_lock_that_a_rival_has_had_is_lost(fault, keep):
    stage, program, held = holding(keep)
    end = fault(stage)
    takes_and_releases(stage)
    end()
    error = stage.call(program, held.wait_valid)
    assert type(error) is dlm.LockLost
    assert error.reason in ("daemon_gone", "evicted")


def test_a_lock_survives_one_fault_after_another():
    stage, program, held = holding()
    for fault in FAULTS + FAULTS[::-1]:
        fault(stage)()
        assert stage.call(program, held.wait_valid) is True
        stage.cluster.advance(LEASE_S / 2)


def test_the_library_gives_up_after_its_limit(monkeypatch):
    monkeypatch.setattr(states, "OVERDUE_US", OVERDUE_US // 60)
    stage, _, held = holding()
    stage.crash(1)
    stage.cluster.advance(states.OVERDUE_US / 1e6 - 1)
    assert held.suspended
    stage.cluster.advance(1 + KEEP_S + LEASE_S)
    assert held.lost.reason == "daemon_gone"


@pytest.mark.parametrize("keep", [None, True])
def test_a_lockspace_that_answers_at_delivery_loses_its_locks_as_before(keep):
    stage = KeepStage(stable=True)
    program = stage.program(1)
    space = stage.call(program, lambda: program.client.space("fast"))
    stage.call(program, lambda: program.client.set_space("fast", answer="delivery"))
    held = stage.call(program, lambda: space.acquire("r", keep=keep))
    stage.cluster.advance(TICKET_S)
    crash(stage)
    assert held.lost.reason == "daemon_gone"


@fails_with(reverted(Kept.is_proof, FIRST, "return True"))
def test_a_late_reply_without_proof_does_not_count():
    stage, program, held = holding(keep=True)
    stage.crash(1)
    stage.call(rival := stage.program(3), lambda: rival.client.set_space("default", answer="delivery"))
    stage.call(rival, lambda: rival.client.set_space("default", answer="stable"))
    stage.cluster.advance(LONG_S)
    assert stage.parked()
    stage.start(1)
    assert type(stage.call(program, held.wait_valid)) is dlm.LockLost


@pytest.mark.parametrize("keep", [None, True])
@fails_with(reverted(Kept.check, "proves nothing\n        return self.check()", "\n        return self.lost"))
def test_a_check_that_overlaps_a_stale_late_reply_does_not_find_the_lock_valid(monkeypatch, keep):
    """The reply to RESUME stays unread while a rival gets the lock. Then the reader interrupts a check."""
    stage, _, held = holding(keep)
    unread, handle_reply = [], Moves._answered
    monkeypatch.setattr(Moves, "_answered", lambda *args: unread.append(args))
    crash(stage)()
    stage.until(lambda: unread)
    stall(stage)
    assert stage.result(stage.waiter()).valid

    def switch_to_reader():
        while unread:
            handle_reply(*unread.pop())
        return False

    held._record.kept.hang_ups.insert(0, switch_to_reader)
    assert not held.valid
    assert not unread


# -- locks with only a ticket


@fails_with(
    reverted(Kept.check, "keep_us else None", "keep_us else noted"),
    named(MUTANTS, "late: a lock with only a ticket is valid between two sessions"),
)
def test_a_lock_with_only_a_ticket_is_invalid_as_soon_as_its_session_ends():
    stage, _, held = holding()
    assert stage.kept()
    assert not held.kept
    held._session.channel.note_lease(*held._session.lease())
    stage.crash(1)
    stage.until(lambda: held._session.closed, LEASE_S / 4)
    assert not held.valid


@fails_with(named(MUTANTS, "late: a lock with only a ticket is overdue only after a lease"))
def test_a_silent_hosts_lock_passes_on_as_quickly_with_a_ticket_as_without():
    def wait_of_rival(keep):
        stage, _, held = holding(keep)
        waiter = stage.waiter()
        stage.cluster[1].pause()
        began = stage.cluster.now
        stage.takes_over(waiter, held)
        return waiter.ended_at - began

    assert wait_of_rival(None) == pytest.approx(wait_of_rival(False), abs=LEASE_S / 10)


def test_a_short_lock_gets_no_ticket():
    stage = KeepStage(stable=True)
    program = stage.program(1)
    for _ in range(6):  # the later ones are uses of one cached lock
        held = stage.call(program, lambda: program.client.acquire("r"))
        stage.cluster.advance(0.9)
        assert not stage.kept()
        stage.call(program, held.release)


def test_only_the_oldest_locks_of_a_session_get_a_ticket(monkeypatch):
    monkeypatch.setattr(keeps, "MAX_TICKETS_PER_SESSION", limit := MAX_TICKETS_PER_SESSION // 250)
    stage = KeepStage(stable=True)
    program = stage.program(1)
    locks = [stage.call(program, lambda n=n: program.client.acquire(f"r{n}")) for n in range(limit + 2)]
    stage.cluster.advance(10)
    stage.call(program, locks.pop(0).release)
    stage.cluster.advance(TICKET_S)
    crash(stage)
    assert [held.suspended for held in locks] == [True] * limit + [False]


def test_a_planned_restart_suspends_no_lock_that_has_only_a_ticket():
    stage, _, held = holding()
    stage.cluster[1].leave()
    stage.until(lambda: not stage.cluster[1].up or not would_be_valid(held))
    stage.cluster.advance(2 * LEASE_S)
    assert held.valid
    stage.start(1)
    stage.until(lambda: not held.kept)
    stage.cluster.advance(LEASE_S / 4)
    assert held.valid
    assert [lock.kept.keep_ms for lock in stage.kept()] == [0]


def test_the_keeper_rests_while_all_locks_have_their_tickets(monkeypatch):
    stage, _, _ = holding()
    stage.cluster.advance(10)
    polls, tick = [], Keeper._tick
    monkeypatch.setattr(Keeper, "_tick", lambda *args: polls.append(tick(*args)))
    stage.cluster.advance(10)
    assert len(polls) <= 10 / (8 * LEASE_S) + 1


@pytest.mark.parametrize("remote", [False, True])
def test_a_program_does_little_while_it_waits_out_an_outage(monkeypatch, remote):
    """A host may have a thousand of them, and needs its CPUs to start the daemon."""
    stage = KeepStage(stable=True)
    program, held = stage.holder(remote, keep=None)
    stage.cluster.advance(TICKET_S)
    stage.crash(1)
    stage.until(lambda: held.suspended and held._session.closed, LONG_S)
    stage.begin(program, held.wait_valid)
    checks, check = [], LockHandle._still_suspended
    monkeypatch.setattr(LockHandle, "_still_suspended", lambda self: checks.append(None) or check(self))
    dials = program.client._connection.failed_dials
    stage.cluster.advance(seconds := 4)
    assert program.client._connection.failed_dials - dials <= 3 * seconds
    assert len(checks) <= 20 * seconds


def test_the_node_counts_only_the_locks_that_a_stall_has_really_cost():
    stage, program, _ = holding()
    names = ("wanted", "forgotten")
    _, forgotten = (stage.call(program, lambda name=name: program.client.acquire(name)) for name in names)
    stage.cluster.advance(TICKET_S)
    end = stall(stage)
    takes_and_releases(stage, "wanted")
    with pytest.raises(dlm.LockSuspended):
        forgotten.check()
    end()
    stage.cluster.advance(2 * LEASE_S)
    assert stage.locks.lockers[1].status()["lost"] == 1
    stage.cluster.advance(LONG_S)
    assert [stage.locks.lockers[node].status()["lost"] for node in (1, 2, 3)] == [2, 0, 0]


# -- the end of a block


@fails_with(named(MUTANTS, "late: the end of a block ignores the verdict"))
@pytest.mark.parametrize(
    "lock",
    [lambda c: c.lock("r"), lambda c: c.all("r", "s"), lambda c: c.semaphore("r", 2)],
    ids=["lock", "all", "permit"],
)
@pytest.mark.parametrize("fault", FAULTS)
def test_the_end_of_a_block_waits_for_the_verdict(fault, lock):
    block = InBlock(lock=lock)
    end = fault(block.stage)
    block.leave()
    assert not block.call.ended()
    end()
    assert block.stage.result(block.call) is None


def test_the_end_of_a_block_reports_that_a_rival_has_had_the_lock():
    block = InBlock()
    end = crash(block.stage)
    takes_and_releases(block.stage)
    block.leave()
    end()
    assert type(block.stage.result(block.call)) is dlm.LockLost


def test_the_end_of_a_block_waits_for_at_most_the_keep_time():
    block = InBlock()
    crash(block.stage)
    began = block.stage.cluster.now
    block.leave()
    assert block.stage.result(block.call).reason == "daemon_gone"
    assert block.call.ended_at - began == pytest.approx(KEEP_S, abs=LEASE_S / 4)


def test_a_check_in_a_block_raises_without_waiting_and_the_block_ends_at_once():
    async def check(client, held):
        held.check()

    block = InBlock(check)
    crash(block.stage)
    block.leave()
    assert isinstance(block.call.result, dlm.LockSuspended)


def test_work_in_a_block_can_wait_out_a_suspension_after_a_check():
    async def wait_out(client, held):
        with pytest.raises(dlm.LockSuspended):
            held.check()
        await held.wait_valid()

    block = InBlock(wait_out)
    end = crash(block.stage)
    block.leave()
    block.stage.cluster.advance(LONG_S)
    end()
    assert block.stage.result(block.call) is None


@pytest.mark.parametrize("keep", [None, True])
def test_a_release_that_waits_keeps_its_limit(keep):
    stage, program, held = holding(keep)
    stage.cluster.partition({1}, {2, 3})
    began, call = stage.cluster.now, stage.begin(program, lambda: held.release(wait=True))
    assert stage.result(call) is None
    assert call.ended_at - began < KEEP_S + 2 * LEASE_S


# -- new requests


@fails_with(reverted(Verdicts._are_known, FIRST, "return True"))
def test_a_request_in_a_block_learns_that_the_lock_of_the_block_is_lost():
    block = InBlock(lambda client, held: client.acquire("other"))
    crash(block.stage)
    takes_and_releases(block.stage)
    block.stage.cluster.partition({1}, {2, 3})
    block.stage.cluster.restart(1)
    block.stage.cluster.advance(LEASE_S)
    block.leave()
    block.stage.cluster.heal()
    assert isinstance(block.stage.result(block.call), dlm.SessionLost)


@pytest.mark.parametrize(
    ("options", "error"),
    [({"timeout": 0}, dlm.NoQuorum), ({"no_quorum": "fail"}, dlm.NoQuorum), ({"timeout": 1}, dlm.LockTimeout)],
)
def test_a_missing_verdict_does_not_hide_a_missing_quorum(options, error):
    stage, program, _ = holding()
    stage.cluster.partition({1}, {2, 3})
    crash(stage)
    stage.cluster.restart(1)
    stage.cluster.advance(LEASE_S)
    result = stage.call(program, lambda: program.client.acquire("other", **options))
    assert isinstance(result, error)
    assert getattr(result, "reason", "no_quorum") == "no_quorum"


def test_a_conversion_raises_at_the_suspension():
    stage, program, held = holding(mode="PR")
    stage.waiter(mode="PR")
    call = stage.begin(program, lambda: held.convert("EX"))
    stage.cluster.advance(LEASE_S)
    crash(stage)
    assert isinstance(call.result, dlm.LockLost)


# -- locks that the program takes for lost


@pytest.mark.parametrize("fault", [crash, stall])
@pytest.mark.long(except_every=2)
def test_a_program_that_saw_the_suspension_can_request_the_name_again(fault):
    stage = KeepStage(stable=True)
    program, handles = stage.program(1), []

    async def work():
        handles.append(await program.client.acquire("r"))
        await handles[0].wait_lost(None)
        await program.process.wait(lambda: False, 2 * LONG_S)
        return await program.client.acquire("r")

    call = stage.begin(program, work)
    stage.cluster.advance(TICKET_S)
    fault(stage)()
    stage.until(lambda: would_be_valid(handles[0]))
    assert not isinstance(stage.result(call), dlm.Deadlock)
    stage.takes_over(call, handles[0])
    assert isinstance(stage.call(program, handles[0].release), dlm.LockLost)


@pytest.mark.parametrize("next_step", ["request", "drop"])
@fails_with(reverted(LockHandle._wait_valid, "joined and not is_valid", "False"))
def test_a_program_whose_wait_has_timed_out_has_seen_the_suspension(next_step):
    stage = KeepStage(stable=True)
    program, timed_out = stage.program(1), []

    async def work():
        held = await program.client.acquire("r")
        await program.process.wait(lambda: False, TICKET_S + LEASE_S)
        timed_out.append(not await held.wait_valid(LEASE_S))
        await program.process.wait(lambda: False, 2 * LONG_S)
        if next_step == "request":
            await (await program.client.acquire("r")).release()

    call = stage.begin(program, work)
    stage.cluster.advance(TICKET_S)
    crash(stage)()
    assert (stage.result(call), timed_out) == (None, [True])
    stage.cluster.advance(LONG_S)
    assert is_free(stage)


def test_a_second_reader_does_not_take_the_lock_from_a_task_that_waits_for_it():
    stage, program, held = holding(mode="PR")
    end = stall(stage)
    assert not held.valid
    first = stage.begin(program, held.wait_valid)
    second = stage.begin(program, lambda: program.client.acquire("r", "PR"))
    stage.cluster.advance(LEASE_S)
    end()
    assert stage.result(second).valid
    assert stage.result(first) is True


def test_a_request_during_the_stall_does_not_deadlock_either():
    stage = KeepStage(stable=True)
    program = stage.program(1)

    async def work():
        await (await program.client.acquire("r")).wait_lost(None)
        return await program.client.acquire("r")

    call = stage.begin(program, work)
    stage.cluster.advance(TICKET_S)
    stall(stage)()
    assert stage.result(call).valid


def test_a_request_does_not_overtake_the_resume_of_its_own_name():
    stage = KeepStage(stable=True)
    program = stage.program(1)

    async def work():
        held = await program.client.acquire("r")
        await held.wait_lost(None)
        while not held._record.kept.moves:
            await program.process.wait(lambda: False, 0.0005)
        return await program.client.acquire("r")

    call = stage.begin(program, work)
    stage.cluster.advance(TICKET_S)
    stall(stage)()
    assert not isinstance(stage.result(call), dlm.Deadlock)


@pytest.mark.parametrize("keep", [None, True])
def test_a_request_does_not_overtake_the_second_move_of_a_lock_that_it_gives_up(keep):
    """The lock has returned unnoticed, and is valid while it moves through a graceful restart."""
    stage = KeepStage(stable=True)
    program, handles = stage.program(1), []

    async def work():
        handles.append(held := await program.client.acquire("r", keep=keep))
        await held.wait_lost(None)
        while not ((kept := held._record.kept) and kept.place.over == "leaving" and kept.asking):
            await program.process.wait(lambda: False, 0.0005)
        assert would_be_valid(held)
        return await program.client.acquire("r")

    call = stage.begin(program, work)
    stage.cluster.advance(TICKET_S)
    stall(stage)()
    stage.until(lambda: would_be_valid(handles[0]))
    stage.stop(1)
    stage.start(1)
    assert stage.result(call).valid
    assert not handles[0].valid


@pytest.mark.parametrize("request_again", [dlm.AsyncClient.acquire, dlm.AsyncClient.acquire_all])
@pytest.mark.long(except_every=2)
def test_a_request_during_a_second_fault_does_not_deadlock_with_the_lock_that_it_gives_up(request_again):
    """The release goes into a generation that is about to be evicted, but the request survives that."""
    stage = KeepStage(stable=True)
    program, handles, is_due = stage.program(1), [], []

    async def work():
        handles.append(held := await program.client.acquire("r", keep=True))
        await held.wait_lost(None)
        while not is_due:
            await program.process.wait(lambda: False, LEASE_S / 20)
        return await request_again(program.client, "r")

    call = stage.begin(program, work)
    stage.cluster.advance(TICKET_S)
    stall(stage)()
    stage.until(lambda: would_be_valid(handles[0]))
    stage.cluster.advance(LEASE_S)
    stage.cluster.partition({1}, {2, 3})
    is_due.append(True)
    stage.cluster.advance(2 * LEASE_S)
    stage.cluster.heal()
    assert stage.result(call).valid
    assert not handles[0].valid


def test_another_task_does_not_take_a_lock_from_a_block_that_saw_its_suspension():
    block = InBlock()
    stage, client = block.stage, block.program.client
    end = crash(stage)
    assert not block.held.valid
    end()
    stage.until(lambda: would_be_valid(block.held))
    assert isinstance(stage.call(block.program, lambda: client.acquire("r", timeout=0)), dlm.LockTimeout)
    assert block.held.valid


@pytest.mark.parametrize("fault", [crash, stall])
@pytest.mark.long(except_every=2)
def test_a_lock_whose_check_has_raised_outside_a_block_blocks_nobody(fault):
    stage, _, held = holding()
    end = fault(stage)
    with pytest.raises(dlm.LockLost) as caught:
        held.check()
    assert caught.value.reason == ("daemon_gone" if fault is crash else "lease")
    end()
    stage.cluster.advance(LONG_S)
    assert is_free(stage)


def test_waiting_after_a_check_in_the_same_session_retains_the_lock():
    stage, program, held = holding()
    end = stall(stage)
    with contextlib.suppress(dlm.LockSuspended):
        held.check()
    call = stage.begin(program, held.wait_valid)
    stage.cluster.advance(LEASE_S)
    end()
    assert stage.result(call) is True


@pytest.mark.parametrize("keep", [None, True])
def test_on_lost_is_called_with_the_reason_and_the_lock_is_given_up(keep):
    reasons = []
    stage, _, held = holding(keep, on_lost=lambda held, reason: reasons.append(reason))
    crash(stage)()
    stage.cluster.advance(LONG_S)
    assert reasons == ["daemon_gone"]
    assert not held.valid
    assert is_free(stage)


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_handle_that_is_dropped_after_its_suspension_blocks_nobody(is_resumed):
    stage = KeepStage(stable=True)
    program, handles = stage.program(1), []

    async def acquire():
        handles.append(await program.client.acquire("r"))

    stage.call(program, acquire)
    stage.cluster.advance(TICKET_S)
    end = crash(stage)
    assert not handles[0].valid
    if is_resumed:
        end()
        stage.until(lambda: would_be_valid(handles[0]))
    record = handles[0]._record
    handles.clear()
    assert record.is_dropped
    if not is_resumed:
        end()
    stage.cluster.advance(LONG_S)
    assert is_free(stage)


# -- leaders and jobs


def test_a_leader_ends_its_term_at_the_suspension_and_leads_again_without_waiting_for_itself():
    stage = KeepStage(stable=True)
    program, terms = stage.program(1), []
    program.client._connection.patience = math.inf

    async def lead():
        election = program.client.election("e")
        async with await election.campaign() as term:
            terms.append(term)
            await term.ending.wait()

    first = stage.begin(program, lead)
    stage.cluster.advance(TICKET_S)
    end = outage(stage)
    assert type(first.result) is dlm.LockLost
    second = stage.begin(program, program.client.election("e").campaign)
    end()
    stage.until(second.ended, 3 * LEASE_S)
    assert second.result.valid


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("ends", ["before", "while suspended"])
@pytest.mark.long(except_every=3)
def test_a_job_that_ends_during_a_fault_is_recorded(fault, ends):
    stage = KeepStage(stable=True)
    program, runs, is_done = stage.program(1), [], []
    program.client._connection.patience = math.inf

    async def job(held):
        runs.append(held.fence)
        while not is_done:
            await program.process.wait(lambda: False, LEASE_S / 100)

    def offer():
        return program.client.once_per("job", 3600, job, clock=lambda: 1e9)

    call = stage.begin(program, offer)
    stage.cluster.advance(TICKET_S)
    if ends == "before" and fault is not crash:  # a crash suspends the lock at once
        stage.cluster.scheduler.after(round(LEASE_S / 2 * 1e6), is_done.append, True)
    end = fault(stage)
    is_done.append(True)
    stage.cluster.advance(LONG_S)
    end()
    assert stage.result(call) is True
    assert stage.call(program, offer) is False
    assert len(runs) == 1


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.long(except_every=3)
def test_a_counter_continues_after_a_suspension(fault):
    stage = KeepStage(stable=True)
    program, is_over = stage.program(1), []

    async def count():
        async with program.client.counter("c") as counter:
            await counter.add(5)
            while not is_over:
                await program.process.wait(lambda: False, LEASE_S)
            return await counter.add(1)

    call = stage.begin(program, count)
    stage.cluster.advance(TICKET_S)
    fault(stage)()
    stage.cluster.advance(LONG_S)
    is_over.append(True)
    assert stage.result(call) == 6


@pytest.mark.parametrize("keep", [None, True])
@pytest.mark.parametrize("fault", [stall, partition])
@pytest.mark.long(except_every=3)
def test_an_addition_during_a_suspension_does_not_restart_the_counter(fault, keep):
    stage = KeepStage(stable=True)
    program, is_due = stage.program(1), []
    program.client._connection.keep = keep

    async def count():
        async with program.client.counter("c") as counter:
            await counter.add(5)
            while not is_due:
                await program.process.wait(lambda: False, LEASE_S / 4)
            return await counter.add(1)

    call = stage.begin(program, count)
    stage.cluster.advance(TICKET_S)
    end = fault(stage)
    is_due.append(True)
    stage.cluster.advance(LEASE_S)
    end()
    assert stage.result(call) == 6


def test_a_lock_that_the_node_keeps_before_its_caller_has_read_the_grant_has_the_proof():
    _, _, held = holding(keep=True)
    held._record.fence = 0
    assert held._record.kept.is_proof({"watermark": 0})
    assert not held._record.kept.is_proof({"watermark": 1})


def test_such_a_lock_outlasts_a_suspension_in_a_lockspace_that_was_not_always_stable():
    stage = KeepStage()
    first, before = stage.holder(remote=False, keep=False, node=2)
    stage.call(first, lambda: first.client.set_space("default", answer="stable"))
    program = stage.program(1, remote=True)
    call = stage.begin(program, lambda: program.client.acquire("r"))
    stage.cluster.advance(LEASE_S / 10)
    program.stop(int(LEASE_S * 1e6))
    stage.call(first, before.release)
    held = stage.result(call)
    stage.cluster.advance(TICKET_S)
    program.stop(int(2 * LONG_S * 1e6))
    stage.cluster.advance(2 * LONG_S)
    assert stage.call(program, held.wait_valid) is True


@pytest.mark.parametrize(
    ("changes", "continues"), [([{"lock_delay": 0.1}], True), ([{"recovery": True}, {"recovery": False}], False)]
)
def test_only_a_change_of_options_that_rules_out_tickets_costs_the_guarantee(changes, continues):
    stage, program, held = holding()
    for change in changes:
        stage.call(program, lambda change=change: program.client.set_space("default", **change))
    stage.cluster.advance(TICKET_S)
    stall(stage)()
    assert (stage.call(program, held.wait_valid) is True) == continues


def test_the_release_of_an_expired_lock_returns_without_a_quorum():
    stage = KeepStage(stable=True)
    program = stage.program(1)
    stage.holder(mode="NL", node=2)  # the name is shared
    held = stage.call(program, lambda: program.client.acquire("r", "PW", keep=False, max_hold=LEASE_S / 4))
    stage.crash(2, 3)

    async def work():
        await held.wait_lost(None)  # the node counts for a little longer
        await held.release(wait=True)

    call = stage.begin(program, work)
    stage.cluster.advance(LEASE_S + KEEP_S)
    assert call.ended()
    assert stage.result(call).reason == "max_hold"
