"""``advance`` skips the rotations of an idle ring. Everything else must happen as if it had simulated them."""

import cProfile
import os
import pstats
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.recipes.once import CLOCK_SHIFT
from dlm.testing.clusters import MemoryCluster

HOUR = 3600


@pytest.fixture
def cluster():
    with MemoryCluster() as started, started.frozen():
        yield started


def view(cluster):
    return cluster._status("a")["view"]["id"]


@pytest.mark.parametrize(
    ("nodes", "fault"), [(1, None), (3, None), (5, None), (3, "kill"), (3, "pause"), (3, "partition")]
)
def test_an_hour_takes_little_work_and_disturbs_nothing(nodes, fault):
    with MemoryCluster(nodes) as cluster, ThreadPoolExecutor(1) as thread:
        if fault:
            getattr(cluster, fault)("c")
            cluster.settle()
        losses = []
        held = cluster.connect().acquire("x", on_lost=lambda *loss: losses.append(loss))
        waiter = thread.submit(cluster.connect().acquire, "x")
        cluster.wait_for_waiters("x")
        before, began = view(cluster), cluster.now
        with cProfile.Profile() as profile:
            cluster.advance(HOUR)
        outcome = held.valid, losses, waiter.done(), view(cluster)
        held.release()
        assert waiter.result(30).valid
        assert outcome == (True, [], False, before)
        assert cluster.now - began >= HOUR
        assert pstats.Stats(profile).total_calls < 1_000_000  # about a second


def test_a_timeout_expires_at_its_own_time(cluster):
    with ThreadPoolExecutor(1) as thread, cluster.connect("b").lock("x"):
        waiter = thread.submit(cluster.connect().acquire, "x", timeout=1000)
        cluster.wait_for_waiters("x")
        cluster.advance(999)
        assert len(cluster.connect().contenders("x")) == 1
        cluster.advance(2)
        assert isinstance(waiter.exception(30), dlm.LockTimeout)


def test_a_lease_is_no_longer_after_an_idle_hour(cluster):
    held = cluster.connect().acquire("x", keep=False)
    cluster.advance(HOUR)
    cluster.partition("a")
    cluster.advance(1)
    assert held.valid
    cluster.advance(1.1)
    assert held.suspended


def test_a_parked_lock_expires_after_the_keep_time():
    with MemoryCluster(config="[timing]\nkeep_ms = 600000") as cluster, cluster.frozen():
        cluster.connect("c").acquire("x", keep=True)
        cluster.kill("c")
        cluster.advance(590)
        assert [each.parked for each in cluster.connect().holders("x")] == [True]
        cluster.advance(30)
        assert cluster.connect().try_lock("x")


def test_a_lock_delay_ends_at_its_own_time(cluster):
    locks = cluster.connect()
    locks.create_space("slow", lock_delay=50)
    cluster.connect("c", space="slow").acquire("x", keep=False)
    cluster.kill("c")
    cluster.advance(49)
    assert "delay" in [each.reason for each in locks.space("slow").waiting()]
    cluster.advance(6)
    assert locks.space("slow").try_lock("x")


@pytest.mark.parametrize("fault", ["partition", "pause"])
@pytest.mark.long(except_every=2)
def test_a_node_returns_after_an_hour(cluster, fault):
    held = cluster.connect("c").acquire("x", keep=False)
    getattr(cluster, fault)("c")
    cluster.advance(HOUR)
    assert not held.valid
    cluster.heal() if fault == "partition" else cluster.resume("c")
    cluster.settle()
    assert cluster.connect("c").try_lock("x")


@pytest.mark.long
def test_the_periods_move_with_the_cluster():
    with MemoryCluster() as cluster:
        locks, offset = cluster.connect(), (time.time() - HOUR / 2) % HOUR  # far from the end of a period

        def runs_after(seconds):
            cluster.advance(seconds)
            return locks.once_per("job", HOUR, id, offset=offset)

        assert [runs_after(each) for each in (0, 60, HOUR, 0, 5 * HOUR)] == [True, False, True, False, True]
    assert CLOCK_SHIFT not in os.environ


@pytest.mark.long
def test_the_periods_also_move_for_new_processes():
    command = [sys.executable, "-m", "dlm", "run", "--once-per", "1h", "job", "echo", "ran"]
    with MemoryCluster() as cluster:
        for _ in range(2):
            assert subprocess.check_output(command, timeout=60) == b"ran\n"
            cluster.advance(HOUR)
