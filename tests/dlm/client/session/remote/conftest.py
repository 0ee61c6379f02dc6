"""Three daemons that serve remote clients on the loopback."""

import contextlib

import pytest

import dlm
from tests.lab.ring.relay import TcpRelay
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.ipc.remote import dial
from vsync.ipc.remote.key_list import read_key_list


class Site(RemoteAccess):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.cluster = cluster
        self.stack = contextlib.ExitStack()

    def connect(self, url, **options):
        return self.stack.enter_context(contextlib.closing(dlm.connect(url, **options)))

    def local(self, node, **options):
        return self.connect(self.cluster[node].url, **options)

    def cable(self, key=None):
        """Return a cable to node a, and its URL."""
        relay = self.stack.enter_context(contextlib.closing(TcpRelay(self.ports["a"])))
        return relay, f"vsync://127.0.0.1:{relay.port}?key={key or self.key}"

    def status(self):
        return self.cluster.status("a")["remote"]

    def wait_for_keys(self):
        until(lambda: self.status()["fingerprint"] == read_key_list(str(self.key_list))[0].fingerprint)


@pytest.fixture(scope="module")
def running(request):
    """A module that is about other settings names them in ``TIMING``."""
    site = Site(LiveCluster(timing=getattr(request.module, "TIMING", None)))
    with site.cluster:
        yield site


@pytest.fixture
def site(running, monkeypatch):
    monkeypatch.setattr(dial, "NEXT_S", 10)  # a slow node is not passed over
    cluster = running.cluster
    for name in set(cluster.names) - set(cluster.running):
        cluster.restart(name)
    cluster.wait_view(cluster.names)
    until(lambda: not any(cluster.status(name)["services"]["dlm"]["waiting"] for name in cluster.names))
    dial._failed.clear()
    with running.stack:
        yield running
