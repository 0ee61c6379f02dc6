"""Real daemons wait for the keep time after their disks were lost, but not at the first start of a new cluster."""

import contextlib
import shutil

import pytest

from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

KEEP_MS = 600_000
REASON = "no node remembers this cluster"


def locks(cluster, name):
    return cluster.status(name)["services"]["dlm"]


def assert_all_wait(cluster):
    for name in cluster.names:
        assert locks(cluster, name)["grants_wait_ms"] > KEEP_MS / 2
        assert any(REASON in row["text"] for row in locks(cluster, name)["waiting"])
        until(lambda name=name: REASON in cluster[name].log.read_text())


def test_only_the_first_start_is_declared_new():
    with LiveCluster(2, timing={"keep_ms": KEEP_MS}) as cluster:
        until(lambda: not any(locks(cluster, name)["grants_wait_ms"] for name in cluster.names))
        for name in cluster.names:
            cluster.kill(name)
            shutil.rmtree(cluster.folder / name)
        cluster.start()
        assert_all_wait(cluster)


def test_the_state_directory_of_a_declared_node_has_no_declaration():
    with contextlib.closing(LiveCluster(2, timing={"keep_ms": KEEP_MS})) as cluster:
        for name in cluster.names:
            cluster.restart(name)
            until(lambda name=name: (cluster.status(name) or {}).get("view"))
            cluster.kill(name)
        cluster.start()
        assert_all_wait(cluster)
