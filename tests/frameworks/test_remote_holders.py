"""A remote client that was written from docs/ipc.md holds a lock through faults, and a Python rival requests it.

By default the client is the example for Node.js. To test another one, set ``LOCK_HOLDER`` to the command of a
*holder program*, with absolute paths. The test needs root. It runs ``COMMAND HOST PORT KEY_FILE NAME...``, and the
program:

1. Opens one remote session, and never reconnects. If that fails, it exits with a status other than 0.
2. Requests each NAME in mode EX without a time limit. It never releases these locks, or requests them again.
3. Sends some other request about every 100 ms, such as ``in_use``, while its session is open.
4. Prints the line ``TIME NAME FENCE STATE`` about every 20 ms for each lock that has been granted, unbuffered. TIME
   is ``CLOCK_BOOTTIME`` in whole µs, read before the lock is checked; ``/proc/uptime`` is precise enough. FENCE is
   the fencing token in decimal. STATE is ``valid``, ``suspended`` or ``lost``. Other output is ignored.
5. Continues to print until it is killed, even after its session is closed.

A client may treat a lock as lost when its lease expires, instead of reporting it as suspended.
"""

import contextlib
import os
import shlex
import signal
import sys
import time
from pathlib import Path

import pytest

import dlm
from tests.frameworks.holders.rig import PATIENCE_S, Cable, Holder, Rival
from tests.frameworks.pages import needs
from tests.lab.ring.network_namespaces import NetnsCluster, ip
from tests.lab.ring.remote_access import RemoteAccess
from tests.live.arena import needs_network
from tests.timers import CALM_MS
from tests.waiting import until
from vsync.helpers.clock import boot_us
from vsync.ipc.remote.key_changes import certificate_of, new_pem

pytestmark = [pytest.mark.live, needs_network]

HOLDERS = Path(__file__).with_name("holders")
LEASE_US = CALM_MS["lease_ms"] * 1000
TIMEOUT_US = 2 * LEASE_US  #: ``[remote] timeout_ms``, in the same ratio as the defaults


@pytest.fixture
def cluster():
    """Each test has its own, because a node that fails repeatedly is put on probation."""
    if not os.environ.get("LOCK_HOLDER"):
        needs(programs=["node"])
    cluster = NetnsCluster(CALM_MS, prefix="vshold", net="10.73")
    cluster.access = RemoteAccess(cluster, TIMEOUT_US // 1000)
    with cluster:
        ip("addr", "add", "10.73.0.254/24", "dev", "vsholdb0")  # the cable is connected to the nodes' switch
        yield cluster


class Scene:
    """The holder is a client of node a, and the rival of node b."""

    def __init__(self, cluster, directory, stack):
        self.cluster, self._directory, self._stack = cluster, directory, stack
        self.locks = stack.enter_context(contextlib.closing(dlm.connect(cluster["b"].url, patience=PATIENCE_S)))
        self.command = shlex.split(os.environ.get("LOCK_HOLDER", "")) or ["node", HOLDERS / "example.mjs"]

    def start(self, *names, key=None):
        """Start a holder program with a cable of its own."""
        target = self.cluster.network.address("a"), self.cluster.access.ports["a"]
        self.cable = self._stack.enter_context(contextlib.closing(Cable(target)))
        command = *self.command, "127.0.0.1", self.cable.port, key or self.cluster.access.key, *names
        holder = Holder(command, self._directory / f"holder-{self.cable.port}.out")
        return self._stack.enter_context(contextlib.closing(holder))

    def hold(self, *names):
        holder = self.start(*names)
        for name in names:
            holder.wait(name, "valid")
        return holder


@pytest.fixture
def scene(cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Scene(cluster, tmp_path, stack)


def assert_taken_over(holder, name, rival):
    """The holder stopped before the rival began, learned of its loss, and did not become valid again."""
    holder.wait(name, after=boot_us() + LEASE_US // 8)
    assert not holder.overlap(name, rival), "two holders"  # first, because it is worse than a hang
    holder.assert_stays_lost(name, LEASE_US // 2)
    rival.release()
    assert holder.records(name)[0].fence < rival.fence
    assert not holder.overlap(name, rival), "two holders"


def partition(scene, holder, name):
    """Cut node a off until it has had no lease for longer than the timeout. Return the rival.

    The node then refuses old requests with an ``asked`` in the future. The delay makes all requests old, however
    often the client asks. It must exceed the lease by the client's interval, or the last old request may have been
    answered before the node is overdue.
    """
    cut_at = boot_us()
    scene.cluster.network.split(["a", "bc"])
    scene.cable.delay_s = 1.5 * LEASE_US / 1e6
    rival = Rival(scene.locks, name)
    holder.wait(name, after=cut_at + LEASE_US + TIMEOUT_US + LEASE_US // 2)
    return rival


def test_its_node_is_cut_off_from_the_majority(scene):
    holder = scene.hold("minority")
    rival = partition(scene, holder, "minority")
    scene.cable.delay_s = 0
    scene.cluster.network.join()
    scene.cluster.wait_view(scene.cluster.names)
    assert_taken_over(holder, "minority", rival)


@pytest.mark.long
def test_the_partition_exposes_a_client_that_ignores_a_span_of_0(scene):
    scene.command = [sys.executable, HOLDERS / "ignores_zero_span.py"]
    holder = scene.hold("control")
    rival = partition(scene, holder, "control")
    until(lambda: holder.overlap("control", rival), "two holders", PATIENCE_S)
    rival.release()


@pytest.mark.long
def test_it_is_cut_off_from_its_node(scene):
    holder = scene.hold("cut")
    scene.cable.is_cut = True
    assert_taken_over(holder, "cut", Rival(scene.locks, "cut"))


@pytest.mark.long
def test_it_is_paused(scene):
    holder = scene.hold("paused")
    holder.signal(signal.SIGSTOP)
    rival = Rival(scene.locks, "paused")
    holder.signal(signal.SIGCONT)
    assert_taken_over(holder, "paused", rival)


@pytest.mark.long
def test_it_is_paused_and_reads_old_leases_afterwards(scene):
    """A client that counts a span from its arrival becomes valid here. The cut hides the end of the session."""
    holder = scene.hold("stale")
    scene.cable.delay_s = LEASE_US / 4e6
    holder.wait("stale", "valid", boot_us() + LEASE_US // 2)
    holder.signal(signal.SIGSTOP)
    time.sleep(2 * scene.cable.delay_s)  # the requests in the cable are answered meanwhile
    scene.cable.is_cut = True
    rival = Rival(scene.locks, "stale")
    holder.signal(signal.SIGCONT)
    assert_taken_over(holder, "stale", rival)


@pytest.mark.long
def test_its_node_is_paused(scene):
    holder = scene.hold("stalled")
    scene.cluster.stop("a")
    rival = Rival(scene.locks, "stalled")
    scene.cluster.cont("a")
    scene.cluster.wait_view(scene.cluster.names)
    assert_taken_over(holder, "stalled", rival)


@pytest.mark.long
def test_a_break_takes_only_the_broken_lock(scene, programs):
    holder = scene.hold("broken", "other")
    programs.run(sys.executable, "-m", "dlm", "break", "broken")
    rival = Rival(scene.locks, "broken")
    assert_taken_over(holder, "broken", rival)
    holder.assert_stays_valid("other", rival.first + 2 * LEASE_US)


@pytest.mark.long
@pytest.mark.parametrize("stop", ["leave", "kill"])
def test_its_node_restarts(scene, stop):
    holder = scene.hold(stop)
    scene.cluster["a"].process.send_signal(signal.SIGTERM if stop == "leave" else signal.SIGKILL)
    rival = Rival(scene.locks, stop)
    scene.cluster["a"].process.wait(PATIENCE_S)
    scene.cluster.restart("a")
    scene.cluster.wait_view(scene.cluster.names)
    assert_taken_over(holder, stop, rival)
    assert scene.hold(stop).records(stop)[0].fence > rival.fence


@pytest.mark.long
def test_it_waits_for_its_turn_and_loses_nothing_without_need(scene):
    rival = Rival(scene.locks, "turn")
    holder = scene.start("turn")
    until(lambda: scene.locks.show("turn").waiters, "the holder's request", PATIENCE_S)
    time.sleep((TIMEOUT_US + LEASE_US // 2) / 1e6)  # the node would close a silent session
    rival.release()
    assert holder.wait("turn", "valid").fence == scene.locks.holders("turn", fresh=True)[0].fence > rival.fence
    assert not holder.overlap("turn", rival), "two holders"

    holder.signal(signal.SIGSTOP)
    time.sleep(LEASE_US / 4e6)
    holder.signal(signal.SIGCONT)
    holder.assert_stays_valid("turn", boot_us() + LEASE_US // 2)
    scene.cluster.leave("c")
    scene.cluster.restart("c")
    scene.cluster.wait_view(scene.cluster.names)
    holder.assert_stays_valid("turn", boot_us() + LEASE_US)
    assert scene.locks.try_lock("turn") is None


@pytest.mark.long
def test_it_refuses_a_node_with_another_certificate(scene, tmp_path):
    text, key = scene.cluster.access.key.read_text(), tmp_path / "other.key"
    key.write_text(text[: text.rindex("-----BEGIN")] + certificate_of(new_pem()))
    holder = scene.start("foreign", key=key)
    until(lambda: holder.process.poll() is not None or holder.records("foreign"), "its exit", PATIENCE_S)
    assert not holder.records("foreign")
    assert holder.process.returncode != 0
