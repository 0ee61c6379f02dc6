"""When a parked lock expires."""

from __future__ import annotations

import pytest

from dlm.node.locks.parked_locks import AT_ONCE
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage

SLACK_S = LEASE_S / 2  #: for drifting clocks, and for the token


def parked_for(stage: KeepStage) -> float:
    """Return how long the lock stays parked from now on."""
    began = stage.cluster.now
    stage.until(lambda: not stage.parked(), 3 * KEEP_S)
    return stage.cluster.now - began


@pytest.mark.parametrize(("keep", "keep_s"), [(True, KEEP_S), (LEASE_S, LEASE_S), (10 * KEEP_S, KEEP_S)])
def test_it_takes_one_lease_and_the_keep_time_of_the_lock(keep: bool | float, keep_s: float) -> None:
    stage = KeepStage()
    holder, held = stage.holder(keep=keep)
    waiter = stage.waiter()
    holder.cut_off()
    stage.until(stage.parked)
    assert 0 < parked_for(stage) - LEASE_S - keep_s < SLACK_S
    assert not stage.takes_over(waiter, held).value_valid


def test_a_lower_setting_does_not_shorten_it() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    waiter = stage.waiter()
    stage.set_keep(0)
    holder.cut_off()
    stage.until(stage.parked)
    assert 0 < parked_for(stage) - LEASE_S - KEEP_S < SLACK_S
    stage.takes_over(waiter, held)


def delayed_space(stage: KeepStage, delay_s: float) -> str:
    operator = stage.program(2)
    stage.call(operator, lambda: operator.client.create_space("a", lock_delay=delay_s))
    return "a"


def test_the_lock_delay_of_its_lockspace_is_added() -> None:
    stage = KeepStage()
    _, held = stage.holder(space=delayed_space(stage, 3 * LEASE_S))
    waiter = stage.waiter(space="a")
    stage.crash(1)
    stage.until(stage.parked)
    assert 0 < parked_for(stage) - LEASE_S - KEEP_S - 3 * LEASE_S < SLACK_S
    stage.takes_over(waiter, held)


def test_resume_does_not_wait_for_the_lock_delay() -> None:
    stage = KeepStage()
    holder, held = stage.holder(space=delayed_space(stage, 10 * KEEP_S))
    waiter = stage.waiter(space="a")
    holder.goes_to = 2
    stage.crash(1)
    stage.outlives(held, waiter, at=2)


def test_views_do_not_begin_the_count_anew() -> None:
    stage = KeepStage()
    holder, _ = stage.holder()
    holder.cut_off()
    stage.until(stage.parked)
    began = stage.cluster.now
    for node in (1, 2):
        stage.cluster.advance(KEEP_S / 3)
        stage.stop(node)
        stage.start(node)
    stage.until(lambda: not stage.parked())
    assert 0 < stage.cluster.now - began - LEASE_S - KEEP_S < SLACK_S


def test_nodes_that_have_all_joined_since_the_parking_let_it_expire() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    holder.reset(goes_to=None)
    stage.until(stage.parked)
    for node in (1, 2, 3):
        stage.stop(node)
        stage.start(node)
    assert held.valid
    stage.takes_over(stage.waiter(), held)


def test_a_node_that_has_joined_since_the_parking_resumes_it() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    waiter = stage.waiter()
    stage.stop(2)
    holder.reset(goes_to=2)
    stage.until(stage.parked)
    stage.start(2)
    stage.outlives(held, waiter, at=2)


def test_more_locks_than_one_turn_takes_expire_together() -> None:
    stage = KeepStage()
    holder = stage.program(1, remote=True)
    calls = [
        stage.begin(holder, lambda number=number: holder.client.acquire(f"r{number}", keep=True))
        for number in range(AT_ONCE + 10)
    ]
    stage.until(lambda: all(call.ended() for call in calls))
    holder.kill()
    stage.until(lambda: len(stage.parked()) == len(calls))
    assert 0 < parked_for(stage) - LEASE_S - KEEP_S < SLACK_S
