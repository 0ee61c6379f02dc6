"""Nodes that a test can kill, start and pause: daemons, or nodes embedded in this process."""

import contextlib
import gc
import os
import threading
from functools import partial

import pytest

import dlm
import vsync
from tests.dlm.client.embedded import skip_first_grace_period
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster, timers
from tests.waiting import until
from vsync.client.client import connect
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer

LONG_S = 30


class Hosts:
    def __init__(self, count):
        self.names = "abc"[:count]
        self.clients = []

    def client(self, name="a", **options):
        self.clients.append(dlm.Client(self.address(name), **options))
        return self.clients[-1]

    def restart(self, name="a"):
        self.kill(name)
        self.heal()

    def heal(self):
        """Start the nodes that are down, and wait until each one grants locks."""
        for name in self.names:
            self.start(name)
        for name in self.names:
            until(partial(self.is_ready, name), f"{name} in a primary view")
        for name in self.names:
            with dlm.Client(self.address(name), patience=LONG_S) as locks:
                locks.acquire(f"ready/{name}", timeout=LONG_S)._abandon()

    def is_ready(self, name):
        return True

    def wait_for_waiters(self, name, count=1):
        locks = self.client()
        until(lambda: len(locks.lock(name).contenders() or ()) == count, f"{count} waiting for {name}")

    def assert_free(self, name):
        self.client().acquire(name, timeout=LONG_S, cache=False).release(wait=True)

    def end_clients(self):
        while self.clients:
            self.clients.pop().close()


class Daemons(Hosts):
    def __init__(self, count, folder, timing=None):
        super().__init__(count)
        self.cluster = LiveCluster(count, timing=timing)
        self.close = self.cluster.close

    def address(self, name="a"):
        return self.cluster[name].url

    def start(self, name="a"):
        if not self.cluster[name].running:
            self.cluster.restart(name)

    def is_ready(self, name):
        """The tests kill one node again and again, so its probation would soon outlast ``LONG_S``."""
        for other in self.names.replace(name, ""):
            with contextlib.suppress(vsync.VsyncError), connect(self.address(other)) as client:
                client.end_probation(name)
        view = (self.cluster.status(name) or {}).get("view")
        return bool(view and view["primary"])

    def kill(self, name="a"):
        self.cluster.kill(name)

    @contextlib.contextmanager
    def paused(self, name="a"):
        self.cluster.stop(name)
        os.waitid(os.P_PID, self.cluster[name].pid, os.WSTOPPED)
        try:
            yield
        finally:
            if self.cluster[name].running:
                self.cluster.cont(name)


class RemoteDaemons(Daemons):
    def __init__(self, count, folder, timing=None):
        super().__init__(count, folder, timing)
        self.access = RemoteAccess(self.cluster)

    def address(self, name="a"):
        return self.access.url(name)


class LatestNode:
    """A ``vsync.Node`` runs once. A program that starts another one gives its clients an object like this."""

    node = None

    def channel(self, *name):
        return self.node.channel(*name)

    def _async_channel(self, *name):
        return self.node._async_channel(*name)


class Embedded(Hosts):
    def __init__(self, count, folder, timing=None):
        super().__init__(count)
        self.folder, self.hub = folder, MemoryHub()
        self.peers = tuple(Peer(n, name, (f"127.0.0.1:{n}",)) for n, name in enumerate(self.names, 1))
        self.latest = {name: LatestNode() for name in self.names}
        for name in self.names:
            self.start(name)
        skip_first_grace_period(*(latest.node for latest in self.latest.values()))

    def address(self, name="a"):
        return self.latest[name]

    def start(self, name="a"):
        latest, number = self.latest[name], self.names.index(name) + 1
        if latest.node is None or latest.node.wait(0):
            config = ClusterConfig("test", number, self.peers, timing=timers(keep=0))
            transport = self.hub.transport(number)
            latest.node = vsync.Node(config=config, transport=transport, state_dir=self.folder / name).start()

    def kill(self, name="a"):
        self.latest[name].node.stop(graceful=False)

    @contextlib.contextmanager
    def paused(self, name="a"):
        stands, go = threading.Event(), threading.Event()
        self.latest[name].node._running._loop.post(lambda: stands.set() or go.wait())
        try:
            assert stands.wait(LONG_S)
            yield
        finally:
            go.set()

    def close(self):
        for name in self.names:
            self.kill(name)


def kinds_of_hosts(remote):
    """Return the fixture ``kind``."""
    daemons = [Daemons, RemoteDaemons] if remote else [Daemons]

    @pytest.fixture(scope="module", params=[*(pytest.param(d, marks=pytest.mark.live) for d in daemons), Embedded])
    def kind(request):
        gc.freeze()  # a collection of all that earlier tests have left would stop the embedded nodes
        return request.param

    return kind
