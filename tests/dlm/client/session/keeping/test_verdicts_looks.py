"""What the program has seen decides whether its work counts, and whether a stored lock stays (M27)."""

import contextlib
import gc
import logging
import math

import pytest

import dlm
from dlm.client.session.core import states
from dlm.client.session.keeping import verdicts
from tests.dlm.client.session.keeping.faults import (
    LONG_S,
    TICKET_S,
    Steps,
    blip,
    crash,
    is_free,
    stall,
    takes_and_releases,
)
from tests.dlm.client.session.keeping.holders import (  # noqa: F401
    FORGOTTEN_S,
    KINDS,
    LOOKS,
    Holder,
    faults,
    kinds,
    short_wait,
)
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named

# -- the end of a block


@faults
@pytest.mark.parametrize("look", LOOKS)
@pytest.mark.long(except_every=3)
def test_a_block_that_last_saw_its_lock_invalid_raises_although_the_lock_has_returned(look, fault):
    holder = Holder(in_block=True)
    holder.go_through(fault, LOOKS[look])
    error = holder.leave()
    assert (type(error), error.reason, error.name, error.fence) == (dlm.LockLost, "lease", b"r", holder.held.fence)
    assert "wait_valid()" in str(error)
    assert holder.is_free()


@kinds
@pytest.mark.long(except_every=3)
def test_a_block_that_last_saw_its_lock_invalid_does_not_wait_for_the_verdict(kind):
    holder = Holder(kind, in_block=True)
    crash(holder.stage)
    holder.acquirer(lambda: holder.held.valid)
    began = holder.stage.cluster.now
    assert isinstance(holder.leave(), dlm.LockLost)
    assert holder.stage.cluster.now - began < LEASE_S / 2


@kinds
@pytest.mark.parametrize("look", [LOOKS["valid"], LOOKS["suspended"], LOOKS["lost"], lambda held: held.check()])
@pytest.mark.long(except_every=3)
def test_a_block_that_has_seen_its_lock_invalid_raises_although_it_has_seen_it_return(kind, look):
    holder = Holder(kind, in_block=True)
    holder.go_through(crash)
    holder.acquirer(lambda: look(holder.held))
    assert holder.held.valid
    assert isinstance(holder.leave(), dlm.LockLost)


@kinds
@pytest.mark.parametrize("looker", ["acquirer", "other"])
@pytest.mark.parametrize("waiter", [None, "acquirer", "other"])
@pytest.mark.long(except_every=3)
def test_a_release_after_an_invalid_look_raises_unless_a_wait_has_succeeded(kind, looker, waiter):
    holder = Holder(kind)
    holder.go_through(blip, task=getattr(holder, looker))
    assert holder.held.valid
    if waiter:
        assert getattr(holder, waiter)(holder.held.wait_valid) is True
    assert isinstance(holder.acquirer(holder.held.release), dlm.LockLost) == (not waiter)
    assert holder.is_free()


def test_descriptions_are_no_looks():
    def describe(held):
        assert (repr(held.lost), held.kept) == ("<AsyncLoss suspended>", False)
        assert repr(held) == f"<AsyncHeld 'r' EX fence={held.fence} suspended>"

    holder = Holder(in_block=True)
    holder.go_through(crash, describe)
    assert holder.leave() is None


def test_a_description_undoes_no_doubt():
    holder = Holder(in_block=True)
    holder.go_through(crash)
    assert holder.acquirer(lambda: repr(holder.held.lost)) == "<AsyncLoss not lost>"
    assert isinstance(holder.leave(), dlm.LockLost)


@pytest.mark.parametrize("kind", ["lock", "all", "permit"])
@pytest.mark.long(except_every=3)
def test_a_release_by_a_callback_does_not_hide_the_interruption_from_the_block(kind):
    holder = Holder(kind, in_block=True)
    crash(holder.stage)
    holder.other(lambda: holder.held.valid)
    assert isinstance(holder.other(holder.held.release), dlm.LockLost)
    assert isinstance(holder.leave(), dlm.LockLost)


@pytest.mark.parametrize("waits", [False, True])
def test_a_call_of_on_lost_is_a_look_that_a_later_wait_undoes(waits):
    calls = []
    holder = Holder(in_block=True, lock=lambda client: client.lock("r", on_lost=lambda: calls.append(None)))
    holder.go_through(blip, look=bool)
    if waits:
        holder.other(holder.held.wait_valid)
    assert calls
    assert isinstance(holder.leave(), dlm.LockLost) != waits


def test_the_next_use_of_a_cached_lock_inherits_no_doubt():
    async def use(client):
        async with client.lock("r", cache=True, keep=None) as held:
            return held

    stage = KeepStage(stable=True)
    program = stage.program(1)
    task = Steps(stage, program)
    first = task(lambda: program.client.acquire("r", cache=True))
    end = blip(stage)
    assert not task(lambda: first.valid)
    end()
    stage.until(lambda: would_be_valid(first))
    task(first.release)
    second = task(lambda: use(program.client))
    assert (second._serial, second._record.user > first._record.user) == (first._serial, True)


def test_releasing_a_part_does_not_undo_what_the_program_has_seen_of_it():
    holder = Holder("all", in_block=True)
    holder.go_through(crash, lambda held: held["r"].valid)
    assert isinstance(holder.acquirer(holder.held["r"].release), dlm.LockLost)
    assert isinstance(holder.leave(), dlm.LockLost)


def test_the_block_of_a_barrier_that_has_stopped_raises():
    holder = Holder(in_block=True, lock=lambda client: client.barrier("r", 1))
    holder.held, passage = holder.held._seat, holder.held
    holder.go_through(blip, lambda _: passage.lost.is_set())
    assert isinstance(holder.leave(), dlm.LockLost)


# -- what undoes a look


@kinds
@pytest.mark.long(except_every=3)
def test_a_wait_in_another_task_undoes_a_look_although_a_second_wait_has_timed_out(kind):
    holder = Holder(kind, in_block=True)
    end = crash(holder.stage)
    assert holder.acquirer(lambda: holder.held.suspended)
    waiting = holder.stage.begin(holder.program, holder.held.wait_valid)
    assert holder.other(lambda: holder.held.wait_valid(LEASE_S)) is False
    end()
    assert holder.stage.result(waiting) is True
    assert holder.leave() is None


def test_one_waiters_timeout_does_not_let_a_request_take_the_lock_from_another_waiter():
    holder = Holder(lock=lambda client: client.lock("r", "PR"))
    end = stall(holder.stage)
    waiting = holder.stage.begin(holder.program, holder.held.wait_valid)
    assert holder.other(lambda: holder.held.wait_valid(LEASE_S)) is False
    second = holder.stage.begin(holder.program, lambda: holder.client.acquire("r", "PR"))
    holder.stage.cluster.advance(LEASE_S)
    end()
    assert holder.stage.result(second).valid
    assert holder.stage.result(waiting) is True


def test_a_valid_look_that_is_older_than_a_doubt_does_not_undo_it():
    holder = Holder(in_block=True)
    crash(holder.stage)
    holder.other(lambda: holder.held.valid)
    assert holder.acquirer(lambda: holder.held._told(None)) == "lease"  # its thread has paused within the look
    assert holder.held._is_doubted


# -- conversions and re-entries


async def reenter(holder):
    with contextlib.suppress(dlm.LockLost):
        async with holder.lock:
            pass


CLEAN_UPS = {
    "convert": lambda holder: holder.held.convert("CR"),
    "same mode": lambda holder: holder.held.convert(holder.held.mode),
    "re-entry": reenter,
}


@pytest.mark.parametrize("mode", ["EX", "CW"])  # CW is neither stronger nor weaker than PR, but allows other work
@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.long(except_every=3)
def test_a_conversion_to_a_stronger_mode_keeps_the_lock_but_undoes_no_doubt(in_block, mode):
    holder = Holder(in_block=in_block, lock=lambda client: client.lock("r", "PR"))
    holder.go_through(crash, lambda held: held.convert(mode) if in_block else held.valid)
    assert holder.held._is_doubted
    assert holder.acquirer(lambda: holder.held.convert(mode)) is None
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    assert holder.would_be_valid()
    assert isinstance(holder.acquirer(holder.held.release), dlm.LockLost)


@pytest.mark.parametrize("call", CLEAN_UPS)
@pytest.mark.long(except_every=3)
def test_a_clean_up_undoes_no_doubt_even_after_a_refusal(call):
    holder = Holder("reentrant", in_block=True)
    holder.go_through(crash, lambda _: CLEAN_UPS[call](holder))
    assert holder.acquirer(lambda: CLEAN_UPS[call](holder)) is None
    assert isinstance(holder.leave(), dlm.LockLost)


@pytest.mark.parametrize("call", CLEAN_UPS)
@pytest.mark.long(except_every=3)
def test_a_stored_lock_is_forgotten_only_when_the_program_has_stopped_using_it(call):
    holder = Holder("reentrant")
    holder.go_through(crash)
    for _ in range(3):
        assert holder.acquirer(lambda: CLEAN_UPS[call](holder)) is None
        holder.stage.cluster.advance(FORGOTTEN_S - LEASE_S)
    assert holder.would_be_valid()
    holder.stage.cluster.advance(LEASE_S)
    assert holder.is_free()


def test_a_program_can_request_the_name_again_after_a_clean_up():
    holder = Holder()
    holder.go_through(crash)
    assert holder.acquirer(lambda: holder.held.convert("PR")) is None
    assert holder.acquirer(lambda: holder.client.acquire("r")).valid


def test_a_lock_is_not_forgotten_while_its_conversion_waits():
    holder = Holder(lock=lambda client: client.lock("r", "PR"))
    reader, theirs = holder.stage.holder(remote=False, mode="PR", keep=None, node=3)
    holder.go_through(crash)
    conversion = holder.stage.begin(holder.program, lambda: holder.held.convert("EX"))
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    holder.stage.call(reader, theirs.release)
    assert holder.stage.result(conversion) is None


# -- jobs


@faults
@pytest.mark.parametrize("ends", ["while suspended", "after the return"])
@pytest.mark.long(except_every=3)
def test_a_job_that_stops_at_a_suspension_is_not_recorded(fault, ends):
    stage = KeepStage(stable=True)
    program, runs = stage.program(1), []
    program.client._connection.patience = math.inf

    async def job(held):
        runs.append(held)
        if len(runs) == 1:
            await held.lost.wait()
            while ends == "after the return" and not would_be_valid(held):
                await program.process.wait(lambda: False, LEASE_S / 10)
            logging.getLogger(__name__).info("stopped: %s", held.lost.reason)

    def offer():
        return program.client.once_per("job", 3600, job, clock=lambda: 1e9)

    call = stage.begin(program, offer)
    stage.cluster.advance(TICKET_S)
    end = fault(stage)
    assert call.ended() == (ends == "while suspended")
    end()
    assert isinstance(stage.result(call), dlm.LockLost)
    assert stage.call(program, offer) is True
    assert len(runs) == 2


# -- stored handles


@pytest.mark.long
def test_a_stored_handle_is_released_with_a_warning_90_s_after_its_return(monkeypatch, caplog):
    monkeypatch.undo()
    holder = Holder()
    holder.go_through(crash)
    waiter = holder.stage.waiter()
    holder.stage.cluster.advance(89)
    assert not waiter.ended()
    holder.stage.cluster.advance(1 + LEASE_S)
    assert waiter.result.valid
    assert not waiter.result.value_valid
    assert holder.acquirer(holder.held.check).reason == "forgotten"
    assert [(each.levelno, each.reason) for each in caplog.records] == [(logging.WARNING, "forgotten")]


@kinds
@faults
@pytest.mark.long(except_every=3)
def test_every_kind_of_forgotten_handle_is_released(kind, fault):
    holder = Holder(kind)
    holder.go_through(fault)
    holder.stage.cluster.advance(FORGOTTEN_S)
    assert holder.is_free()


@pytest.mark.parametrize("options", [{"keep": False}, {"keep": False, "mode": "PR"}, {"keep": True}])
def test_a_forgotten_lock_is_released_whether_it_is_kept_or_not(options):
    def long_blip(stage):
        end = blip(stage)
        stage.cluster.advance(LONG_S)
        return end

    holder = Holder(lock=lambda client: client.lock("r", **options))
    holder.go_through(long_blip if options["keep"] else blip)
    holder.stage.cluster.advance(FORGOTTEN_S)
    assert holder.is_free()
    assert holder.acquirer(holder.held.release).reason == "forgotten"


@kinds
@pytest.mark.parametrize("task", ["acquirer", "other"])
@pytest.mark.long(except_every=3)
def test_a_stored_handle_stays_if_any_part_of_the_program_sees_it_valid_in_time(kind, task):
    holder = Holder(kind)
    holder.go_through(crash)
    holder.stage.cluster.advance(FORGOTTEN_S - LEASE_S)
    assert getattr(holder, task)(lambda: holder.held.valid)
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    assert holder.held.valid


@pytest.mark.parametrize("in_block", [False, True])
def test_a_lock_stays_if_its_program_has_noticed_nothing_or_if_a_block_will_release_it(in_block):
    holder = Holder(in_block=in_block)
    holder.go_through(crash, LOOKS["valid"] if in_block else repr)
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    assert holder.held.valid


def test_the_time_counts_from_the_latest_return():
    holder = Holder()
    for look in (LOOKS["valid"], repr):
        holder.go_through(crash, look)
        holder.stage.cluster.advance(FORGOTTEN_S - LEASE_S)
        assert holder.would_be_valid()


def test_no_part_of_a_multi_lock_is_forgotten_while_the_program_waits_for_another_part(monkeypatch):
    holder = Holder("all")
    end = crash(holder.stage)
    assert not holder.held.valid
    waiting = holder.stage.begin(holder.program, holder.held.wait_valid)
    with monkeypatch.context() as patch:
        patch.setattr(holder.held["s"]._record.kept, "needs_resume", bool)
        end()
        holder.stage.cluster.advance(2 * FORGOTTEN_S)
        assert (would_be_valid(holder.held["r"]), would_be_valid(holder.held["s"])) == (True, False)
    assert holder.stage.result(waiting) is True


def test_a_valid_look_ends_the_effects_of_an_earlier_suspension():
    holder = Holder()
    holder.go_through(crash)
    assert holder.held.valid
    holder.go_through(blip)
    assert isinstance(holder.acquirer(lambda: holder.client.acquire("r")), dlm.Deadlock)
    assert holder.held.valid


def test_a_valid_look_prevents_a_release_that_has_already_been_decided():
    holder = Holder()
    holder.go_through(crash)
    assert holder.held.valid
    holder.client._connection.keeper.verdicts.give_up(holder.held._record, states.FORGOTTEN)
    assert holder.held.valid
    assert not holder.is_free()


def test_a_valid_look_undoes_a_doubt_that_a_slow_thread_records_late():
    holder = Holder()
    holder.client._connection.keeper.verdicts.saw_suspended(holder.held._record)
    assert holder.held.valid
    holder.stage.cluster.advance(2 * FORGOTTEN_S)
    assert holder.would_be_valid()


def test_a_closed_client_leaves_no_doubted_handle_in_the_process():
    holder = Holder()
    holder.go_through(crash)
    key = id(holder.held._record)
    assert key in verdicts.UNATTENDED[b"r"]
    holder.client._connection.keeper.end_all("session_closed")  # its event loop may never run again
    assert key not in verdicts.UNATTENDED.get(b"r", ())


def test_a_persistent_lock_is_never_forgotten():
    stage = KeepStage(stable=True)
    task = Steps(stage, program := stage.program(1))
    held = task(lambda: program.client.acquire("r", flags=dlm.Flag.PERSISTENT))
    end = blip(stage)
    assert not held.valid
    end()
    stage.cluster.advance(2 * FORGOTTEN_S)
    del held
    stage.cluster.advance(LEASE_S)
    assert not is_free(stage)


def test_a_false_suspended_is_no_notice_of_a_loss():
    holder = Holder()
    end = crash(holder.stage)
    takes_and_releases(holder.stage)
    end()
    holder.stage.until(lambda: holder.held._lost_reason)
    assert holder.acquirer(lambda: holder.held.suspended) is False
    assert isinstance(holder.acquirer(lambda: holder.client.acquire("other")), dlm.SessionLost)


# -- giving a lock up


def drop(holder):
    names = [part.name for part in holder.held._parts]
    del holder.held, holder.lock
    gc.collect()
    holder.stage.cluster.advance(LEASE_S)
    return names


@faults
@pytest.mark.parametrize("kind", ["lock", "all", "permit"])
@pytest.mark.long(except_every=3)
def test_a_dropped_handle_that_was_last_seen_invalid_is_released(kind, fault):
    holder = Holder(kind)
    holder.go_through(fault)
    assert all(is_free(holder.stage, name) for name in drop(holder))


def test_a_dropped_handle_that_was_last_seen_valid_stays_held(caplog):
    holder = Holder()
    holder.go_through(blip)
    assert holder.held.valid
    drop(holder)
    assert not is_free(holder.stage)
    assert "stays held" in caplog.text


def test_a_dropped_handle_of_a_lost_lock_is_not_said_to_stay_held(caplog):
    holder = Holder()
    holder.stage.call(rival := holder.stage.program(3), lambda: rival.client.break_lock("r"))
    holder.stage.until(lambda: holder.held._lost_reason)
    drop(holder)
    assert "stays held" not in caplog.text


@pytest.mark.parametrize("has_returned", [False, True])
def test_the_acquirer_can_start_over_with_another_client(has_returned):
    holder = Holder()
    end = crash(holder.stage)
    holder.acquirer(lambda: holder.held.valid)
    end()
    if has_returned:
        holder.stage.until(holder.would_be_valid)
    client = holder.second_client()
    assert holder.acquirer(lambda: client.acquire("r", timeout=FORGOTTEN_S / 2)).valid
    assert not holder.held.valid


@fails_with(named(MUTANTS, "look: any task gives a lock up through another client"))
def test_a_request_of_another_task_through_another_client_gives_no_lock_up():
    holder = Holder()
    holder.go_through(crash)
    client = holder.second_client()
    holder.other(lambda: client.acquire("connects"))
    holder.other(lambda: client.acquire("r", timeout=0))
    assert holder.held.valid


@pytest.mark.parametrize("who", ["a probe", "a block", "another cluster", "a forked child"])
@pytest.mark.long(except_every=3)
def test_no_other_request_through_another_client_gives_a_lock_up(who, monkeypatch):
    holder = Holder(in_block=who == "a block")
    holder.go_through(crash)
    client = holder.second_client()
    holder.other(lambda: client.acquire("connects"))
    if who == "another cluster":
        for lineage, session in enumerate([holder.held._session, client._connection.session]):
            session.channel.welcome["lineage"] = str(lineage)
    if who == "a forked child":
        monkeypatch.setattr(holder.client._connection.keeper.verdicts, "_pid", 0)
    holder.acquirer(lambda: client.acquire("r", "NL" if who == "a probe" else "EX", timeout=0))
    assert holder.held.valid


@pytest.mark.parametrize("next_step", ["request", "drop", "store"])
@pytest.mark.long(except_every=3)
def test_a_multi_lock_that_was_seen_lost_blocks_nobody(next_step):
    holder = Holder("all")
    end = crash(holder.stage)
    takes_and_releases(holder.stage, "r")
    end()
    holder.stage.until(lambda: holder.held["r"]._lost_reason and would_be_valid(holder.held["s"]))
    assert not holder.acquirer(lambda: holder.held.valid)
    if next_step == "request":
        assert holder.acquirer(lambda: holder.client.all("r", "s").acquire(timeout=FORGOTTEN_S / 2)).valid
        return
    drop(holder) if next_step == "drop" else holder.stage.cluster.advance(FORGOTTEN_S)
    assert is_free(holder.stage, "s")


# -- suspended or lost


def test_a_multi_lock_with_a_lost_part_is_not_suspended():
    holder = Holder("all")
    holder.stage.call(rival := holder.stage.program(3), lambda: rival.client.break_lock("s"))
    holder.stage.until(lambda: holder.held["s"]._lost_reason)
    blip(holder.stage)
    assert holder.held["r"].suspended
    assert (holder.held.suspended, holder.held.lost.reason) == (False, "broken")
    assert type(holder.acquirer(holder.held.wait_valid)) is dlm.LockLost


@kinds
def test_a_lock_that_is_released_while_suspended_is_called_lost(kind):
    holder = Holder(kind)
    blip(holder.stage)
    assert "is suspended" in str(holder.acquirer(holder.held.check))
    error = holder.acquirer(holder.held.release)
    assert (type(error), error.reason) == (dlm.LockSuspended, "lease")
    assert "was lost" in str(error)
    assert "suspended" not in str(error)


@pytest.mark.parametrize("timeout", [None, LEASE_S], ids=["one call", "short calls"])
def test_a_long_wait_logs_why_it_waits(caplog, timeout):
    async def wait():
        while not await holder.held.wait_valid(timeout):
            pass

    holder = Holder()
    crash(holder.stage)
    holder.stage.begin(holder.program, wait)
    holder.stage.cluster.advance(verdicts.LONG_WAIT_US / 1e6 - 1)
    assert not caplog.records
    holder.stage.cluster.advance(5)
    (line,) = caplog.messages
    assert line.startswith(
        f"wait_valid() has waited for 5 s, because lock 'r' (fence {holder.held.fence}) is suspended: "
    )
    assert "the daemon exited" in line
