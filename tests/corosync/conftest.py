"""Transports and nodes on fake libraries."""

import contextlib
import os
from dataclasses import replace

import pytest

import vsync
from tests.corosync.fake_libraries import Corosync
from tests.corosync.settings import KEY, NODES
from tests.timers import timers
from vsync.transport.corosync import transport
from vsync.transport.corosync.transport import CorosyncTransport
from vsync.types.views import ClusterConfig, Peer


class Hosts:
    def __init__(self, stack):
        self.corosync, self.stack = Corosync(NODES), stack

    def config(self, node):
        return ClusterConfig(f"fake{os.getpid()}", node, tuple(Peer(n, f"n{n}", (f"n{n}:7410",)) for n in NODES))

    def transport(self, node, key=KEY, host=None):
        options = vsync.TransportConfig("corosync", key)
        made = CorosyncTransport(self.config(node), options, self.corosync[host or node].libraries)
        return self.stack.enter_context(contextlib.closing(made))

    def node(self, node):
        config = replace(self.config(node), timing=timers(keep=0))
        return self.stack.enter_context(vsync.Node(config=config, transport=self.transport(node)))


@pytest.fixture
def hosts(monkeypatch):
    monkeypatch.setattr(transport, "RETRY_S", 0.01)
    monkeypatch.setattr(transport, "WAIT_S", 30)  # so a busy machine, too, has connected or left in time
    monkeypatch.setattr(transport, "TIMERS_S", 0.05)
    monkeypatch.setattr("vsync.transport.corosync.transport.LOOK_US", 10_000)
    with contextlib.ExitStack() as stack:
        made = Hosts(stack)
        yield made
        for node in NODES:
            made.corosync[node].go_on()
