"""What ``vsync check`` says of nodes that differ."""

import shutil

import pytest

from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.ipc.remote.key_changes import revoke_key
from vsync.monitoring.health import configuration

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster():
    """Node b has a key list of its own, and c serves no remote clients."""
    cluster = LiveCluster()
    plain = cluster["c"].config.read_text()
    shutil.copy(RemoteAccess(cluster).key_list, cluster.folder / "b.keys")
    cluster["b"].config.write_text(cluster["b"].config.read_text() + 'keys = "b.keys"\n')
    cluster["c"].config.write_text(plain)
    with cluster:
        yield cluster


def settled(cluster, node):
    def status():
        found = cluster.status(node)
        whole = all(row["member"] for row in found["nodes"])
        return whole and all(row["fresh"] and "key_list" in row for row in found["facts"]) and found

    return {**until(status), "since_us": 60_000_000}


def test_key_lists_that_differ_are_reported_at_each_node(cluster):
    revoke_key(cluster.folder / "clients.keys", "test")
    for node in "abc":
        (finding,) = until(lambda node=node: list(configuration.check_keys(settled(cluster, node))))
        assert "the key lists differ" in finding.cause
    shutil.copy(cluster.folder / "clients.keys", cluster.folder / "b.keys")
    until(lambda: not list(configuration.check_keys(settled(cluster, "a"))))
