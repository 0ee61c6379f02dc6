"""Nodes with empty disks wait for the keep time of their files, because a program may still hold a kept lock."""

from dataclasses import replace

import pytest

from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.ring.simulator.host import SESSION
from tests.mutation import fails_with, reverted
from vsync.config.new_cluster import keep_at_start
from vsync.testing.evs_views import Violation

FILE_IS_IGNORED = reverted(keep_at_start, "max(stored_keep, config.timing.keep)", "stored_keep")


def hold_and_lose_disks(stage, nodes=(1, 2, 3)):
    """Return the kept lock of a program that is cut off. All nodes are down, and these have lost their disks."""
    holder, held = stage.holder()
    holder.cut_off()
    stage.crash(1, 2, 3)
    for node in nodes:
        stage.cluster[node].lose_disk()
    return held


def assert_next_holder_waits(stage, held, node=2):
    assert held.valid
    stage.takes_over(stage.waiter(node), held)


def assert_only_waiting_is_safe(stage, held, operator_waits):
    if operator_waits:
        stage.cluster.advance(LEASE_S + KEEP_S)
    stage.start(1, 2, 3)
    if operator_waits:
        stage.takes_over(stage.waiter(), held)
    else:
        with pytest.raises(Violation, match="GRANT-Q2"):
            stage.result(stage.waiter())


def write_keep_into_file(host, seconds):
    host.config = replace(host.config, timing=replace(host.config.timing, keep=round(seconds * 1e6)))


def reasons(stage, node):
    return " ".join(row["text"] for row in stage.locks.lockers[node].status()["waiting"])


@fails_with(FILE_IS_IGNORED)
def test_all_disks_are_lost():
    stage = KeepStage()
    held = hold_and_lose_disks(stage)
    stage.start(1, 2, 3)
    assert_next_holder_waits(stage, held)


@fails_with(FILE_IS_IGNORED)
def test_the_only_disk_that_is_left_has_missed_a_longer_keep_time():
    stage = KeepStage(keep_s=LEASE_S)
    stage.stop(3)
    stage.cluster.settle()
    stage.set_keep(KEEP_S)
    for node in (1, 2):
        write_keep_into_file(stage.cluster[node], KEEP_S)
    held = hold_and_lose_disks(stage, (1, 2))
    stage.start(1, 2, 3)
    assert_next_holder_waits(stage, held, node=3)


@fails_with(FILE_IS_IGNORED)
def test_the_longest_keep_time_of_the_files_counts():
    stage = KeepStage()
    held = hold_and_lose_disks(stage)
    for node in (1, 2):
        write_keep_into_file(stage.cluster[node], 0)
    stage.start(1, 2, 3)
    assert_next_holder_waits(stage, held)


@fails_with(FILE_IS_IGNORED)
def test_an_override_waits_although_no_settings_are_agreed():
    stage = KeepStage()
    held = hold_and_lose_disks(stage)
    host = stage.cluster[2]
    host.start()
    stage.until(lambda: host.view is not None)
    host.request(SESSION, 0, "node", "bootstrap", {"override": True})
    stage.until(lambda: stage.locks.lockers[2].replica.open)
    assert_next_holder_waits(stage, held)


@fails_with(FILE_IS_IGNORED)
def test_one_node_without_the_declaration_makes_all_wait():
    stage = KeepStage()
    held = hold_and_lose_disks(stage)
    stage.cluster[1].declared_new = stage.cluster[2].declared_new = True
    stage.start(1, 2, 3)
    assert_next_holder_waits(stage, held)


@fails_with(reverted(keep_at_start, " and StateRecord.decode(record).last_primary.seq > 0", ""))
def test_an_unused_declaration_does_not_stay_in_the_state_directory():
    stage = KeepStage()
    held = hold_and_lose_disks(stage)
    for host in stage.cluster:
        host.declared_new = True
        host.start()
        stage.until(lambda host=host: host.disk is not None)
        host.crash()
    stage.start(1, 2, 3)
    assert_next_holder_waits(stage, held)


def test_one_lost_disk_delays_no_grant():
    stage = KeepStage()
    stage.stop(3)
    stage.cluster[3].lose_disk()
    stage.start(3)
    began, waiter = stage.cluster.now, stage.waiter()
    assert stage.result(waiter).valid
    assert waiter.ended_at - began < LEASE_S


def test_a_node_says_why_it_waits_also_after_a_member_has_failed():
    stage = KeepStage()
    hold_and_lose_disks(stage)
    stage.start(1, 2, 3)
    assert "no node remembers this cluster" in reasons(stage, 1)
    stage.crash(3)
    stage.until(lambda: len(stage.cluster[1].view.members) == 2)
    assert "no node remembers this cluster" in reasons(stage, 1)


@pytest.mark.parametrize("operator_waits", [True, False])
def test_the_operator_must_wait_for_a_keep_time_that_no_file_has(operator_waits):
    stage = KeepStage(keep_s=0)
    stage.set_keep(KEEP_S)
    held = hold_and_lose_disks(stage)
    assert_only_waiting_is_safe(stage, held, operator_waits)


@pytest.mark.parametrize("operator_waits", [True, False])
def test_the_operator_must_wait_before_a_wiped_cluster_is_declared_new(operator_waits):
    stage = KeepStage()
    held = hold_and_lose_disks(stage)
    for host in stage.cluster:
        host.declared_new = True
    assert_only_waiting_is_safe(stage, held, operator_waits)
