"""What a daemon reports about its file descriptors."""

import contextlib
import os
import resource

import pytest

import vsync
from tests.live.strangers import as_nobody
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.monitoring import health

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]


@pytest.mark.parametrize("limit", [255, 256])  # a session takes two descriptors, so one may be left over
def test_a_daemon_that_refuses_clients_reports_a_shortage(limit):
    with LiveCluster(1) as cluster, contextlib.ExitStack() as clients:
        node = cluster["a"]
        cluster.folder.chmod(0o755)
        operator = clients.enter_context(vsync.connect(node.url))
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (limit, limit))
        with as_nobody(), pytest.raises(vsync.NotConnected, match="too few file descriptors"):
            while True:
                clients.enter_context(vsync.connect(node.url))
        until(lambda: any("descriptors" in each.code for each in health.findings(operator.status())), "the report")
