"""A real Prometheus watches three daemons, to which faults happen. Each test mends what it breaks."""

from __future__ import annotations

import contextlib
import json
import os
import resource
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import dlm
import vsync
from dlm.cli import main as dlm_main
from dlm.monitoring.metrics import LOCKS
from tests.lab.ring_bench.failover.cables import RelayCables
from tests.monitoring.stage import CONFIGS, Prometheus, becomes, exporter, get, promtool, samples, tool
from tests.timers import LiveCluster
from vsync import cli
from vsync.monitoring.metrics import status_reader
from vsync.monitoring.metrics.metric import NODE

pytestmark = [pytest.mark.live, pytest.mark.long]
OK = (200, "ok\n")


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    tool("prometheus")
    with contextlib.ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(status_reader, "KEEP_S", 0.1)
        patch.setattr(status_reader, "TIMEOUT_S", 0.2)  # a scrape may take only as long as the short interval
        cluster = stack.enter_context(contextlib.closing(LiveCluster(links=2, settings={"transport": "udp"})))
        cables = stack.enter_context(contextlib.closing(RelayCables(cluster, "udp")))
        ports = {node.name: stack.enter_context(exporter(node.url)) for node in cluster.nodes}
        deaf = stack.enter_context(socket.socket())
        deaf.bind(("127.0.0.1", 0))
        prometheus = Prometheus(tmp_path_factory.mktemp("prometheus"), {**ports, "gone": deaf.getsockname()[1]})
        stack.callback(prometheus.close)
        cluster.start()
        yield SimpleNamespace(cluster=cluster, cables=cables, ports=ports, prometheus=prometheus)


@pytest.fixture
def prometheus(scene):
    scene.cluster.wait_view("abc")
    becomes(lambda: len(scene.prometheus.query("vsync_ready == 1")), 3)
    return scene.prometheus


def test_a_healthy_cluster_has_no_alert(prometheus):
    """But for those that a busy machine earns."""
    earned = "VsyncPauses|VsyncDiskTrouble|VsyncRingUnstable|VsyncLinkLossy"
    prometheus.fires("VsyncExporterDown", instance="gone")
    becomes(lambda: prometheus.query(f'ALERTS{{alertname!~"{earned}", check!~"disk|ring", instance!="gone"}}'), [])


def test_every_metric_has_a_value_and_a_conventional_name(scene, prometheus):
    """A field of the status that is renamed would otherwise only make its metric vanish."""
    becomes(lambda: [metric.name for metric in (*NODE, *LOCKS) if not prometheus.query(metric.name)], [])
    promtool("check", "metrics", text=get(scene.ports["a"], "/metrics")[1])


def test_every_query_of_the_dashboard_has_data(prometheus):
    text = (CONFIGS / "dashboard.json").read_text().replace("$job", "vsync").replace("$__rate_interval", "1m")
    queries = [target["expr"] for panel in json.loads(text)["panels"] for target in panel.get("targets", ())]
    assert len(queries) > 30
    becomes(lambda: [query for query in queries if not prometheus.query(query)], [])


def test_a_long_wait_that_becomes_a_deadlock(scene, prometheus):
    def take(locks, first, second, go):
        with contextlib.suppress(dlm.Deadlock), locks.lock(first, timeout=60):
            both_hold.wait(60)
            go()
            locks.acquire(second, timeout=90).release()

    both_hold, url = threading.Barrier(2), scene.cluster["a"].url
    with (
        contextlib.closing(dlm.connect(url)) as one,
        contextlib.closing(dlm.connect(url)) as other,
        ThreadPoolExecutor() as pool,
    ):
        waiter = pool.submit(take, one, "x", "y", lambda: None)
        take(other, "y", "x", lambda: prometheus.fires("VsyncLongWait"))
        waiter.result()
    prometheus.fires("VsyncDeadlocks", instance="a")
    prometheus.ends("VsyncLongWait")


def test_a_drain(scene, prometheus):
    words = ["drain", "--url", scene.cluster["b"].url]
    assert cli.run(words) == 0
    becomes(lambda: get(scene.ports["b"], "/readyz"), (503, "the node is draining\n"))
    becomes(lambda: get(scene.ports["b"], "/livez"), OK)
    prometheus.fires("VsyncLeftDraining", instance="b")
    assert cli.run([*words, "--undo"]) == 0
    prometheus.ends("VsyncLeftDraining")


def test_few_descriptors(scene, prometheus):
    a = scene.cluster["a"]
    limits = resource.prlimit(a.pid, resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as stack:
        while (used := len(os.listdir(f"/proc/{a.pid}/fd"))) < 300:
            stack.enter_context(vsync.connect(a.url))
        stack.callback(resource.prlimit, a.pid, resource.RLIMIT_NOFILE, limits)
        resource.prlimit(a.pid, resource.RLIMIT_NOFILE, (used * 6 // 5, limits[1]))
        prometheus.fires("VsyncFewDescriptors", instance="a")


def test_a_cut_cable(scene, prometheus):
    scene.cables.cut()
    prometheus.fires("VsyncLinkDown", instance="a", peer="b", link="0")
    prometheus.fires("VsyncCheckFinding", check="links")
    becomes(lambda: get(scene.ports["a"], "/readyz"), OK)
    scene.cables.heal()
    prometheus.ends("VsyncLinkDown")


def test_a_node_freezes_with_a_lock_and_nobody_fences_it(scene, prometheus):
    """The remedies of the alerts end them."""
    cluster = scene.cluster
    with contextlib.closing(dlm.connect(cluster["a"].url)) as locks:
        locks.create_space("disk", fencing=True, recovery=True)
    with contextlib.closing(dlm.connect(cluster["c"].url, space="disk")) as locks:
        held = locks.acquire("journal", timeout=60)
        cluster.stop("c")
        try:
            becomes(lambda: get(scene.ports["c"], "/livez"), (503, "vsyncd is stopped or frozen\n"))
            prometheus.fires("VsyncDaemonDown", instance="c", reason="stopped")
            prometheus.fires("VsyncNodeAbsent", peer="c")
            prometheus.fires("VsyncFencingUnfinished")
            prometheus.fires("VsyncRecoveryUnfinished")
            assert dlm_main(["--url", cluster["a"].url, "fence-ack", "c", "--yes"]) == 0
            prometheus.ends("VsyncFencingUnfinished")
            becomes(lambda: dlm_main(["--url", cluster["a"].url, "recovered", "disk", "3"]), 0)
            prometheus.ends("VsyncRecoveryUnfinished")
        finally:
            cluster.cont("c")
        assert held.lost.wait(60)
        prometheus.fires("VsyncPauses", instance="c")
        prometheus.fires("VsyncLocksLost", instance="c")


def test_two_nodes_die(scene, prometheus):
    for name in "bc":
        scene.cluster.kill(name)
    prometheus.fires("VsyncDaemonDown", instance="b", reason="not_running")
    prometheus.fires("VsyncNoQuorum", instance="a")
    becomes(lambda: get(scene.ports["a"], "/readyz"), (503, "no quorum\n"))
    becomes(lambda: get(scene.ports["a"], "/livez"), OK)
    assert "vsync_primary" not in samples(scene.ports["b"])
    for name in "bc":
        scene.cluster.restart(name)
    prometheus.ends("VsyncNoQuorum")
    prometheus.ends("VsyncDaemonDown")
