"""The keep time in a simulated cluster: who has one, and how long a table that begins empty waits."""

from __future__ import annotations

import pytest

from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage


def first_grant_after(stage: KeepStage) -> float:
    """Kill all nodes and start them. Return how long the first request waits."""
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    began, waiter = stage.cluster.now, stage.waiter()
    assert stage.result(waiter).valid
    return waiter.ended_at - began


def test_a_new_cluster_does_not_wait_for_the_keep_time() -> None:
    assert KeepStage().cluster.now < 2 * LEASE_S


def test_a_table_that_begins_empty_waits_one_lease_and_the_keep_time() -> None:
    assert 0 < first_grant_after(KeepStage()) - LEASE_S - KEEP_S < LEASE_S / 2


def test_a_restart_during_that_wait_does_not_shorten_it() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    stage.set_keep(0)
    holder.cut_off()
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    stage.cluster.advance(2 * LEASE_S)
    assert held.valid
    assert first_grant_after(stage) > KEEP_S


@pytest.mark.parametrize("lowered_to", [0, LEASE_S])
def test_a_longer_time_is_remembered_while_a_lock_has_it(lowered_to: float) -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    stage.set_keep(lowered_to)
    stage.cluster.advance(2 * (KEEP_S + LEASE_S))
    assert held.kept
    holder.cut_off()
    assert first_grant_after(stage) > LEASE_S + KEEP_S


def test_nodes_with_new_disks_learn_a_longer_time_from_the_others() -> None:
    stage = KeepStage(keep_s=0)  # so they cannot take it from their files
    stage.set_keep(KEEP_S)
    holder, held = stage.holder(node=3)
    stage.set_keep(0)
    for node in (1, 2):
        stage.stop(node)
        stage.cluster[node].lose_disk()
        stage.start(node)
        stage.cluster.settle()
    holder.cut_off()
    stage.crash(1, 2, 3)
    stage.start(1, 2)
    assert held.valid
    stage.takes_over(stage.waiter(node=2), held)


def test_a_longer_time_is_forgotten_when_no_lock_has_it() -> None:
    stage = KeepStage()
    holder, held = stage.holder()
    stage.set_keep(0)
    stage.call(holder, held.release)
    stage.cluster.advance(KEEP_S + 2 * LEASE_S)
    assert [node.keep for node in stage.cluster] == [0, 0, 0]
    assert first_grant_after(stage) < 2 * LEASE_S


def test_locks_are_kept_from_when_the_cluster_gets_a_keep_time() -> None:
    stage = KeepStage(keep_s=0)
    holder, held = stage.holder()
    waiter = stage.waiter()
    assert not held.kept
    stage.set_keep(KEEP_S)
    stage.until(lambda: held.kept)
    holder.goes_to = 2
    stage.crash(1)
    stage.outlives(held, waiter, at=2)


def test_a_cluster_of_one_node_keeps_locks_only_with_a_disk() -> None:
    stage = KeepStage(nodes=1)
    assert stage.holder()[1].kept
    stage.cluster[1].core.has_disk = False
    stage.cluster[1].reform()
    stage.until(lambda: stage.locks.lockers[1].replica.keep.setting == 0)
