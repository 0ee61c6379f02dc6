"""Three real corosync daemons in network namespaces."""

import os
import signal
import subprocess
from contextlib import closing

import pytest

import dlm
import vsync
from tests.lab.locks.storm.faults import COROSYNC_FAULTS
from tests.lab.locks.storm.run import Plan
from tests.lab.ring.corosync_cluster import CorosyncCluster, missing
from tests.live.arena import Arena
from vsync.monitoring.health import Level, findings

MISSING = missing()
pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.timing,
    pytest.mark.timeout(300),
    pytest.mark.skipif(bool(MISSING), reason=f"corosync: {MISSING}"),
]


class TestStorm:
    """Clients lock all the time, and their whole history is judged after each fault."""

    @pytest.fixture(scope="class")
    @classmethod
    def arena(cls, tmp_path_factory):
        """Without a keep time the checker demands progress much sooner."""
        arena = Arena(Plan(seed=20, clients=3, pace=0.03, transport="corosync", keep_leases=0), tmp_path_factory)
        yield arena
        arena.finish()

    @pytest.mark.parametrize("fault", ["minority", "alone", *COROSYNC_FAULTS, "kill"])
    def test_never_two_holders(self, arena, fault):
        arena.strike(fault)


@pytest.fixture(scope="module")
def running():
    with CorosyncCluster(prefix=f"c{os.getpid()}") as cluster:
        yield cluster


@pytest.fixture
def cluster(running):
    running.wait_view("abc")
    return running


def found(cluster, level):
    status = cluster.status("a")
    return " ".join(f"{f.cause}: {f.remedy}" for f in findings(status) if f.level is level) if status else ""


def test_a_stopped_daemon_does_not_stop_its_node(cluster):
    with vsync.connect(cluster["a"].url) as client:
        group = client.join("g")
        cluster.corosync["a"].send_signal(signal.SIGSTOP)
        try:
            for _ in range(1000):
                group.send(bytes(1000))
            cluster.wait(lambda: "corosync does not answer" in found(cluster, Level.CRITICAL), "no finding")
        finally:
            cluster.corosync["a"].send_signal(signal.SIGCONT)


def test_corosync_forbids_what_the_own_votes_allow(cluster):
    def expect(votes):
        words = ["corosync-cmapctl", "-s", "quorum.expected_votes", "u32", str(votes)]
        subprocess.run([*cluster.inside("a"), *words], check=True)

    with closing(dlm.connect(cluster["a"].url)) as locks:
        held = locks.acquire("forbidden", timeout=60)
        expect(9)
        cluster.wait(lambda: "corosync reports no quorum" in found(cluster, Level.CRITICAL), "no veto", 30)
        cluster.wait(lambda: not held.valid, "the lock stays valid", 30)
        with pytest.raises(dlm.LockError):
            locks.acquire("another", timeout=0.3)
        expect(3)
        subprocess.run([*cluster.inside("a"), "corosync-quorumtool", "-e", "3"], check=True)
        assert locks.acquire("another", timeout=60).fence > held.fence


def test_the_advice_on_timers_ends_when_it_is_followed(cluster):
    advice = "vsync config set timing.token_ms=3000 timing.lease_ms=5000"
    cluster.wait(lambda: advice in found(cluster, Level.WARNING), "no advice")

    def followed():
        try:
            with vsync.connect(cluster["a"].url) as client:
                client.change_settings({"timing.token_ms": 3000, "timing.lease_ms": 5000})
        except (vsync.RequestFailed, TimeoutError):
            pass  # a view change came between
        status = cluster.status("a")
        said = status and status["transport"]["corosync"]
        return said and said["connected"] and not said["timers"]

    cluster.wait(followed, "the advice stays")
