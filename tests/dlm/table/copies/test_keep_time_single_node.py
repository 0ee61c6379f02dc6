"""After a crash, the only node of a cluster waits for the keep time only if a lock may have it (M21)."""

import pytest

from dlm.table.copies.keep_time import KeepTime
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted
from vsync.config.new_cluster import keep_at_start
from vsync.testing import virtual_node

NOT_STORED = reverted(KeepTime.when_stored, "keep_time <= self._synced", "True")
LONG_S = 3 * (KEEP_S + LEASE_S)


def wait_after_crash(stage, held=None):
    stage.crash(1)
    stage.start(1)
    began, waiter = stage.cluster.now, stage.waiter(1)
    assert stage.result(waiter).valid
    assert held is None or not held.valid
    return waiter.ended_at - began


def count_writes(stage, monkeypatch):
    host, writes = stage.locks.lockers[1].host, []
    store = host.store_keep
    monkeypatch.setattr(host, "store_keep", lambda keep, *more: (writes.append(keep), store(keep, *more)))
    return writes


def test_ordinary_locks_and_tickets_cause_no_write_and_no_wait(monkeypatch):
    stage = KeepStage(nodes=1, stable=True)
    writes = count_writes(stage, monkeypatch)
    _, held = stage.holder(remote=False, keep=None)
    stage.cluster.advance(2)
    assert held._record.kept.has_ticket
    assert wait_after_crash(stage, held) < 1.5 * LEASE_S
    assert writes == []


@fails_with(NOT_STORED)
@pytest.mark.parametrize("held_s", [0, LONG_S])
def test_a_kept_lock_stays_exclusive(held_s):
    stage = KeepStage(nodes=1)
    holder, held = stage.holder()
    stage.cluster.advance(held_s)
    holder.cut_off()
    assert wait_after_crash(stage, held) > LEASE_S + KEEP_S


@fails_with(NOT_STORED)
def test_so_does_one_that_a_restart_has_kept():
    stage = KeepStage(nodes=1)
    holder, held = stage.holder(remote=False, keep=None)
    stage.stop(1)
    holder.goes_to = None
    stage.start(1)
    assert held.valid
    assert wait_after_crash(stage, held) > LEASE_S + KEEP_S


@fails_with(reverted(KeepTime.when_stored, "self._waiting.append((keep_time, then))", "then(True)"))
def test_a_lock_is_not_kept_until_the_disk_has_the_time(monkeypatch):
    stage = KeepStage(nodes=1)
    monkeypatch.setattr(virtual_node, "_SYNC_US", round(LONG_S * 1e6))
    holder, held = stage.holder(keep=None)
    stage.cluster.advance(KEEP_S)
    assert (held.valid, held.kept) == (True, False)
    stage.call(holder, held.release)
    assert stage.result(stage.waiter(1)).valid


def test_a_second_crash_does_not_shorten_the_wait():
    stage = KeepStage(nodes=1)
    holder, held = stage.holder()
    holder.cut_off()
    stage.crash(1)
    stage.start(1)
    stage.cluster.advance(2 * LEASE_S)
    assert held.valid
    assert wait_after_crash(stage, held) > KEEP_S


def test_many_kept_locks_share_a_write_and_are_then_forgotten(monkeypatch):
    stage = KeepStage(nodes=1)
    writes = count_writes(stage, monkeypatch)
    for keep in KEEP_S / 4, KEEP_S / 2, True:
        holder, held = stage.holder(keep=keep)
        stage.call(holder, held.release)
    stage.cluster.advance(LONG_S)
    assert writes == [round(KEEP_S * 1e6), 0]
    assert wait_after_crash(stage) < 1.5 * LEASE_S


def test_the_time_that_release_0_7_0_has_always_stored_counts():
    stage = KeepStage(nodes=1)
    stage.crash(1)
    stage.cluster[1].keep = round(KEEP_S * 1e6)
    stage.start(1)
    assert wait_after_crash(stage) > LEASE_S + KEEP_S


def test_a_missing_file_proves_nothing():
    node = KeepStage(nodes=1).cluster[1]
    assert keep_at_start(node.config, node.disk, 0, False) == 0
    assert keep_at_start(node.config, node.disk, None, False) == round(KEEP_S * 1e6)
