"""Kept locks at the nodes of a simulated cluster, held by the real client.

``tests/simulators/locks/test_mutants_kept.py`` has the stories that one rule alone makes safe.
"""

from __future__ import annotations

import pytest

import dlm
from dlm.protocol.modes import EX, PR
from dlm.table.names.directory import Placement
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage

# -- a node fails


@pytest.mark.parametrize("remote", [True, False])
def test_a_lock_outlives_the_crash_of_its_node(remote: bool) -> None:
    stage = KeepStage()
    holder, held = stage.holder(remote)
    waiter = stage.waiter()
    stage.crash(1)
    if remote:
        holder.goes_to = 2
    else:
        stage.start(1)
    stage.outlives(held, waiter, at=holder.goes_to)
    stage.call(holder, held.release)
    stage.until(waiter.ended, LEASE_S)


@pytest.mark.parametrize("remote", [True, False])
@pytest.mark.long(except_every=2)
def test_a_lock_outlives_a_restart_of_all_nodes_in_turn(remote: bool) -> None:
    stage = KeepStage()
    holder, held = stage.holder(remote, keep=None)
    for node in (1, 2, 3):
        holder.goes_to = node % 3 + 1 if remote else 1
        stage.stop(node)
        stage.start(node)
        stage.until(lambda: not stage.parked(2))
        assert held.valid
    waiter = stage.waiter()
    stage.cluster.advance(KEEP_S + 3 * LEASE_S)
    assert held.valid
    assert not waiter.ended()
    assert bool(stage.kept()) == remote, "a local lock steps back"


def test_a_lock_whose_keep_has_no_reply_is_lost_and_its_release_spares_others_the_expiry() -> None:
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    stage.until(lambda: stage.kept(2) and stage.kept(3))
    assert not held.kept
    began, holder.goes_to = stage.cluster.now, 2
    stage.crash(1)
    waiter = stage.waiter()
    assert not held.valid
    stage.until(stage.parked)
    stage.call(holder, held.release)
    stage.takes_over(waiter, held)
    assert waiter.ended_at - began < KEEP_S / 2


def test_a_lock_whose_node_dies_in_the_handover_is_not_kept() -> None:
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    stage.until(lambda: stage.locks.lockers[1].table.find(b"\0r").placement is Placement.HANDOVER)
    stage.mute(1)
    stage.until(lambda: stage.locks.lockers[3].table.find(b"\0r").placement is Placement.HANDOVER)
    assert not stage.kept()
    began, holder.goes_to = stage.cluster.now, 2
    stage.crash(1)
    waiter = stage.waiter()
    stage.takes_over(waiter, held)
    assert waiter.ended_at - began < 2 * LEASE_S


def test_a_lock_is_resumed_again_if_its_node_dies_before_the_reply_to_resume() -> None:
    stage = KeepStage(nodes=5)
    holder, held = stage.holder()
    waiter = stage.waiter()
    holder.reset(goes_to=2)
    stage.until(lambda: stage.kept()[0].key[0] == 2)
    assert held._record.kept.asking is not None
    holder.goes_to = 4
    stage.crash(2)
    stage.outlives(held, waiter, at=4)


def test_a_remote_client_takes_its_lock_from_a_node_in_a_minority() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    waiter = stage.waiter()
    holder.goes_to = 2
    stage.cluster.partition({2, 3})
    stage.outlives(held, waiter, at=2)


@pytest.mark.parametrize("remote", [True, False])
def test_a_lock_in_a_minority_ends_before_the_next_begins_and_stays_lost(remote: bool) -> None:
    stage = KeepStage()
    _, held = stage.holder(remote)
    waiter = stage.waiter()
    stage.cluster.partition({2, 3})
    stage.cluster.advance(KEEP_S)
    assert held.valid
    new = stage.takes_over(waiter, held)
    stage.call(waiter.program, new.release)
    stage.cluster.heal()
    stage.cluster.advance(3 * LEASE_S)
    assert stage.locks.lockers[1].replica.open
    assert not held.valid
    assert held._lost_reason is not None


def test_the_reply_to_resume_waits_for_the_grace_period_of_any_node() -> None:
    """The vanished node may have let the lock expire by itself (M6)."""
    stage = KeepStage()
    holder, held = stage.holder()
    holder.reset(goes_to=None)
    stage.until(stage.parked)
    stage.crash(3)
    stage.until(lambda: not stage.grants())
    holder.goes_to = 2
    stage.begin(holder, holder.client.open)  # sooner than its next attempt
    stage.until(lambda: not stage.parked(2))
    assert not stage.grants()
    stage.until(lambda: held._record.kept.resumed)
    assert stage.cluster[2].clock() >= stage.locks.lockers[2].replica.lease.grace_until


# -- a lock is taken away


@pytest.mark.parametrize("back_after", [LEASE_S, 3 * LEASE_S])
def test_a_holder_whose_cable_comes_back_during_a_break_does_not_escape(back_after: float) -> None:
    """After one lease it reads of the break. After three its session has ended, and it tries to resume the lock."""
    stage = KeepStage()
    holder, held = stage.holder()
    waiter, operator = stage.waiter(), stage.program(2)
    holder.cut_off()
    breaking = stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.cluster.advance(back_after)
    assert held.valid
    holder.goes_to = 2
    holder.channel.mend()
    stage.takes_over(waiter, held)
    assert held._lost_reason == "broken"
    assert len(stage.result(breaking)) == 1


def test_a_break_that_the_holder_confirms_does_not_wait_for_the_keep_time() -> None:
    stage = KeepStage()
    _, held = stage.holder()
    waiter, operator = stage.waiter(), stage.program(2)
    began = stage.cluster.now
    stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.takes_over(waiter, held)
    assert waiter.ended_at - began < LEASE_S


@pytest.mark.parametrize("command", ["break", "force"])
def test_a_parked_lock_is_taken_away_when_it_has_been_resumed(command: str) -> None:
    stage = KeepStage()
    holder, held = stage.holder(space="a")
    operator = stage.program(3)
    client = stage.open(operator, "a")
    holder.reset(goes_to=None)
    stage.until(stage.parked)
    taking = stage.begin(
        operator, lambda: client.break_lock("r") if command == "break" else client.release_space("a", force=2)
    )
    stage.cluster.advance(LEASE_S / 2)
    assert held.valid
    assert not taking.ended()
    holder.goes_to = 2
    assert not isinstance(stage.result(taking), dlm.DLMError)
    assert held._lost_reason == "broken"
    assert not stage.kept()


# -- replies are lost


@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize(("old", "new"), [(PR, EX), (EX, PR)])
@pytest.mark.long(except_every=3)
def test_a_conversion_whose_reply_is_lost_ends_in_the_next_session(old: int, new: int, ordered: bool) -> None:
    stage = KeepStage()
    holder, held = stage.holder(mode=dlm.Mode(old).name)
    if not ordered:
        stage.delay_messages(1)
    conversion = stage.begin(holder, lambda: held.convert(dlm.Mode(new)))
    stage.until(lambda: stage.kept()[0].mode == new if ordered else len(stage.locks.lockers[1].replica.outbox))
    assert not conversion.ended()
    holder.goes_to = None
    stage.crash(1)
    stage.until(stage.parked)
    assert (held.valid, held.mode) == (True, PR)
    holder.goes_to = 2
    assert stage.result(conversion) is None
    assert (held.mode, stage.kept()[0].mode) == (new, new)
    stage.outlives(held, stage.waiter(), at=2)


@pytest.mark.parametrize("remote", [True, False])
def test_a_release_while_the_daemon_is_away_writes_its_value(remote: bool) -> None:
    stage = KeepStage()
    holder, held = stage.holder(remote)
    waiter = stage.waiter()
    stage.crash(1)
    stage.until(stage.parked)
    held.value = b"last word"
    release = stage.begin(holder, lambda: held.release(wait=True))
    stage.cluster.advance(LEASE_S)
    assert not release.ended()
    assert not waiter.ended()
    stage.start(1)
    assert stage.result(release) is None
    new = stage.takes_over(waiter, held)
    assert (new.value, new.value_valid) == (b"last word", True)


# -- lockspaces


@pytest.mark.parametrize("option", ["fencing", "recovery"])
def test_a_lockspace_that_needs_the_end_of_holders_keeps_no_lock(option: str) -> None:
    stage = KeepStage()
    operator = stage.program(2)
    stage.call(operator, lambda: operator.client.create_space("a", **{option: True}))
    _, held = stage.holder(space="a")
    stage.cluster.advance(LEASE_S)
    assert held.valid
    assert not held.kept
    assert not stage.kept()


@pytest.mark.parametrize("option", ["fencing", "recovery"])
def test_a_lockspace_with_a_kept_lock_does_not_get_such_an_option(option: str) -> None:
    stage = KeepStage()
    holder, held = stage.holder(space="a")
    operator = stage.program(2)
    assert isinstance(stage.call(operator, lambda: operator.client.set_space("a", **{option: True})), dlm.SpaceBusy)
    stage.call(holder, lambda: held.release(wait=True))
    assert getattr(stage.call(operator, lambda: operator.client.set_space("a", **{option: True})), option)


def test_closing_the_client_frees_its_kept_lock_at_once() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    waiter = stage.waiter()
    began = stage.cluster.now
    stage.call(holder, holder.client.close)
    stage.takes_over(waiter, held)
    assert waiter.ended_at - began < LEASE_S


# -- what people see


def test_lists_and_history_show_a_lock_that_is_kept_parked_and_resumed() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    observer = stage.program(3)

    def listed() -> tuple[int, bool, bool, int]:
        (info,) = stage.call(observer, observer.client.ls)
        (one,) = info.holders
        return one.node, one.kept, one.parked, one.fence

    assert listed() == (1, True, False, held.fence)
    holder.goes_to = None
    stage.crash(1)
    stage.until(stage.parked)
    assert listed() == (0, True, True, held.fence)
    holder.goes_to = 2
    stage.until(lambda: not stage.parked())
    assert listed() == (2, True, False, held.fence)
    holder.reset(goes_to=None)
    stage.until(lambda: not stage.kept())
    events = [
        (each.what, each.node, each.code) for each in stage.call(observer, lambda: observer.client.history("r"))
    ]
    assert [each for each in events if each[0] not in ("private", "handover", "shared", "free", "granted")] == [
        ("kept", 1, ""),
        ("moved", 1, "node left"),
        ("parked", 0, "node left"),
        ("moved", 0, ""),
        ("resumed", 2, ""),
        ("moved", 2, "session ended"),
        ("parked", 0, "session ended"),
        ("released", 0, "not resumed in time"),
    ]
