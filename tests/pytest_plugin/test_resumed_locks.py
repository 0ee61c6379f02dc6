"""A suspension ends in memory as it does on real daemons, but by the cluster's clock."""

import asyncio
import subprocess
import sys
import time

import pytest

import dlm
from dlm.client.session.core.states import FORGOTTEN_AFTER_US
from dlm.protocol.restart_limits import OVERDUE_US
from dlm.testing.clusters import DaemonCluster, MemoryCluster

REPAIRS = {"kill": "restart", "stop": "restart", "pause": "resume", "partition": "heal"}
TICKET_S = 2  #: the guarantee covers a lock that has been held for so long


@pytest.fixture
def cluster():
    with MemoryCluster() as started, started.frozen():
        yield started


def repair(cluster, fault):
    cluster.heal() if fault == "partition" else getattr(cluster, REPAIRS[fault])("a")
    cluster.settle()


def state(held):
    return "valid" if held.valid else "suspended" if held.suspended else "lost"


def verdict(held):
    try:
        return "valid" if held.wait_valid(30) else "suspended"
    except dlm.LockLost:
        return "lost"


def outcomes(cluster, fault):
    """Return for each lock its state during the fault, its state afterwards, and whether its name is then free."""
    locks, rival = cluster.connect("a"), cluster.connect("b")
    options = {"unwanted": {}, "wanted": {}, "keep=False": {"keep": False}, "keep=True": {"keep": True}}
    held = {name: locks.acquire(name, timeout=30, **more) for name, more in options.items()}
    cluster.advance(TICKET_S + 1)
    getattr(cluster, fault)("a")
    cluster.settle()
    during = {name: state(each) for name, each in held.items()}
    if fault != "stop":  # which keeps the lock
        rival.acquire("wanted", timeout=30).release()
    repair(cluster, fault)
    after = {name: verdict(each) for name, each in held.items()}
    return {name: (during[name], after[name], rival.try_lock(name) is not None) for name in held}


def expected(fault):
    kept, resumed, lost = ("valid", "valid", False), ("suspended", "valid", False), ("suspended", "lost", True)
    return {
        "unwanted": kept if fault == "stop" else resumed,
        "wanted": kept if fault == "stop" else lost,
        "keep=False": ("lost", "lost", True) if fault in ("kill", "stop") else lost,
        "keep=True": kept,
    }


@pytest.mark.parametrize("fault", REPAIRS)
@pytest.mark.parametrize(
    "kind",
    [MemoryCluster, pytest.param(DaemonCluster, marks=[pytest.mark.long, pytest.mark.live, pytest.mark.timing])],
)
@pytest.mark.long(except_every=3)
def test_both_kinds_of_cluster_have_the_same_outcomes(kind, fault):
    with kind(config="[timing]\nkeep_ms = 30000") as cluster:
        assert outcomes(cluster, fault) == expected(fault)


def test_the_age_of_a_lock_is_measured_by_the_clock_of_the_cluster(cluster):
    locks = cluster.connect("a")
    old = locks.acquire("old")
    cluster.advance(0.6)
    young = locks.acquire("young")
    cluster.advance(0.6)
    cluster.kill("a")
    assert (state(old), state(young)) == ("suspended", "lost")


@pytest.mark.long
def test_real_time_gives_no_ticket_while_the_clock_is_frozen(cluster):
    held = cluster.connect("a").acquire("job")
    time.sleep(TICKET_S)
    cluster.kill("a")
    assert state(held) == "lost"


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
@pytest.mark.long(except_every=3)
def test_the_clock_does_not_outrun_a_client_that_resumes_its_lock(cluster, fault):
    with cluster.connect("a").lock("job") as held:
        cluster.advance(TICKET_S)
        getattr(cluster, fault)("a")
        cluster.advance(60)
        cluster.heal() if fault == "partition" else getattr(cluster, REPAIRS[fault])("a")
        cluster.advance(2 * OVERDUE_US / 1e6)
        assert held.valid


def test_a_lock_is_lost_if_its_daemon_stays_away_for_ten_minutes(cluster):
    held = cluster.connect("a").acquire("job")
    cluster.advance(TICKET_S)
    cluster.kill("a")
    cluster.advance(OVERDUE_US / 1e6 - 10)
    assert state(held) == "suspended"
    cluster.advance(20)
    assert state(held) == "lost"


def test_the_lock_of_a_task_is_resumed(cluster):
    async def work():
        async with cluster.async_client() as locks, locks.lock("job") as held:
            await asyncio.to_thread(cluster.advance, TICKET_S)
            await asyncio.to_thread(cluster.restart, "a")
            await asyncio.to_thread(cluster.settle)
            return await held.wait_valid(30)

    assert asyncio.run(work())


def test_the_clock_waits_only_once_for_a_blocked_event_loop(secluded, monkeypatch):
    cluster = secluded

    async def work():
        async with cluster.async_client() as locks, locks.lock("job"):
            served = cluster._sockets.awake()[0]
            announce, asked = served.announce_time, []
            monkeypatch.setattr(served, "announce_time", lambda: asked.append(announce()) or asked[-1])
            cluster.advance(1)
            return [len(sessions) for sessions in asked if sessions]

    monkeypatch.setattr("dlm.testing.clusters.memory.ANSWER_S", 0.05)
    assert asyncio.run(work()) == [1]


@pytest.mark.long
def test_the_lock_of_another_process_is_resumed(cluster):
    text = "import dlm\nwith dlm.connect() as locks, locks.lock('job') as held: input('\\n'); held.wait_valid()"
    with subprocess.Popen([sys.executable, "-c", text], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        cluster.advance(TICKET_S)
        cluster.restart("a")
        cluster.settle()
        child.communicate(b"\n", timeout=60)
    assert child.returncode == 0


@pytest.mark.parametrize("fault", ["kill", "pause", "partition", "no quorum"])
@pytest.mark.long(except_every=3)
def test_a_forgotten_handle_is_released_by_the_clock_of_the_cluster(cluster, fault, caplog):
    forgotten, watched = (cluster.connect("a").acquire(name) for name in ("forgotten", "watched"))
    cluster.advance(TICKET_S)
    cluster.partition("a", "b") if fault == "no quorum" else getattr(cluster, fault)("a")
    cluster.advance(3600 if fault == "no quorum" else 120)  # the time of a suspension does not count
    assert (forgotten.valid, watched.valid) == (False, False)
    repair(cluster, "partition" if fault == "no quorum" else fault)
    cluster.advance(FORGOTTEN_AFTER_US / 1e6 - 5)
    holders = cluster.connect("b").holders  # a request from this thread would give the lock up
    assert (len(holders("forgotten")), watched.valid) == (1, True)
    cluster.advance(10)
    assert (len(holders("forgotten")), len(holders("watched"))) == (0, 1)
    assert forgotten.lost.reason == "forgotten"
    cluster.wait_until(lambda: "'forgotten'" in caplog.text)
