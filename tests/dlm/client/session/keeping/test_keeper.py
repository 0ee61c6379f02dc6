"""The keeper beside the threads and the calls of the program."""

import sys
from types import SimpleNamespace

import pytest

import dlm
from dlm.client.session.conversion import Conversion
from dlm.client.session.keeping.keeper import Keeper
from dlm.client.session.keeping.keeps import oldest
from tests.dlm.keeping import FOREVER, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted
from vsync.flows.deadline import Deadline
from vsync.flows.dialer import STOPPING
from vsync.testing.evs_views import Violation


def test_the_program_may_take_a_lock_between_any_two_steps_of_a_look():
    session = SimpleNamespace(registered={0: "oldest", 1: "second"})

    def take_a_lock(frame, event, arg):
        frame.f_trace_opcodes = True
        session.registered[len(session.registered)] = "new"
        return take_a_lock

    before = sys.gettrace()
    sys.settrace(take_a_lock)
    try:
        found = oldest(session, 2)
    finally:
        sys.settrace(before)
    assert found == ["oldest", "second"]


def test_it_may_follow_a_conversion_that_has_not_begun():
    _, held = KeepStage().holder()
    conversion = Conversion(held._record, dlm.Mode.PR)
    conversion.follow(held._record, held._record.kept)
    assert not conversion.settled


@pytest.mark.parametrize("keep", [None, False])
def test_a_conversion_from_nl_that_meets_a_stop_has_its_lock_kept(keep):
    stage = KeepStage()
    holder, held = stage.holder(remote=False, mode="NL", keep=keep)
    stage.cluster[1].leave()
    assert held._session.root.phase != STOPPING
    call = stage.begin(holder, lambda: held.convert("EX"))
    stage.until(lambda: not stage.cluster[1].up)
    stage.start(1)
    if keep is None:
        assert (stage.result(call), held.mode, held.valid) == (None, dlm.Mode.EX, True)
    else:
        assert isinstance(stage.result(call), dlm.NotConnected | dlm.LockLost)


@fails_with(reverted(Keeper.step_back_for_exit, "self.forget(kept)", "pass"), raises=Violation)
def test_an_exiting_program_gives_up_the_keep_time_before_the_table_does():
    """M11. The keeper cannot do it later, because a slow exit handler may hold the GIL."""
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    stage.until(lambda: held.kept)
    holder.client._connection.keeper.at_exit()
    holder.stop(FOREVER)
    stage.until(lambda: not stage.kept())
    holder.cut_off()
    stage.takes_over(stage.waiter(), held)


def ends_without_a_loss(stage, holder):
    """The process ends when its last frames have left, so the node sees only the end of the connection."""
    holder.kill()
    stage.result(stage.waiter())
    assert [locker.losses.total for locker in stage.locks.lockers.values()] == [0, 0, 0]


def test_a_program_that_exits_before_it_has_read_the_reply_to_keep_steps_back():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    keeper = holder.client._connection.keeper
    stage.until(lambda: keeper.locks)
    holder.stop(FOREVER)
    stage.until(stage.kept)
    assert not held.kept
    keeper.at_exit()
    ends_without_a_loss(stage, holder)


def test_a_program_that_exits_before_its_node_has_applied_keep_waits_and_steps_back():
    stage = KeepStage()
    holder, _ = stage.holder(keep=None)
    keeper, let_go = holder.client._connection.keeper, stage.delay_messages(1)
    stage.until(lambda: stage.locks.lockers[1].replica.outbox)
    exiting = stage.begin(holder, lambda: keeper.step_back_for_exit(Deadline(None)))
    stage.cluster.advance(LEASE_S / 4)
    let_go()
    stage.result(exiting)
    ends_without_a_loss(stage, holder)


def test_keep_true_costs_no_request_in_a_cluster_without_a_keep_time(monkeypatch):
    stage = KeepStage(keep_s=0)
    service, verbs = stage.locks.lockers[1], []
    request = service.request

    def record(session, rid, verb, *rest):
        verbs.append(verb)
        request(session, rid, verb, *rest)

    monkeypatch.setattr(service, "request", record)
    stage.holder(keep=True)
    assert "lock" in verbs
    assert "keep" not in verbs


@fails_with(reverted(Keeper._poll, "self.after_look()", "pass"))
def test_the_hook_sees_the_end_of_the_keep_time_before_the_table_does():
    """M11. ``dlm run`` uses the hook to tell its guard process until when the command may run."""
    stage = KeepStage()
    holder, held = stage.holder(remote=False, keep=None)
    stage.stop(1)
    seen = []
    holder.client._connection.keeper.after_look = lambda: seen.append((held.kept, len(stage.kept())))
    stage.start(1)
    stage.until(lambda: not stage.kept())
    assert (False, 1) in seen
    assert held.valid
