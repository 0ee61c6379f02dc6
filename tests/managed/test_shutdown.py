"""The order in which a node stops. Commands consider it stopped as soon as its state directory is unlocked."""

import pytest

import vsync
from tests.managed.hosts import Hosts
from tests.waiting import until
from vsync.cluster.keystore.ports import COUNT, FIRST, join_address
from vsync.cluster.management.local_store import LocalStore
from vsync.config.addresses import port_in_use
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.runtime.subprocesses import Subprocesses

pytestmark = pytest.mark.live


@pytest.fixture
def node_and_address():
    with Hosts() as hosts:
        hosts.init()
        hosts.stop("a")
        address = f"{hosts.address('a')}:{FIRST}"
        with vsync.Node(config=hosts.folder / "a/vsyncd.toml", socket=hosts.url("a")) as node:
            until(lambda: port_in_use(join_address(address), 1), "the join port")
            yield node, address


def before_close(monkeypatch, kind, observe):
    close = kind.close

    def observe_and_close(self):
        observe()
        close(self)

    monkeypatch.setattr(kind, "close", observe_and_close)


def test_a_node_frees_its_ports_before_it_unlocks_its_state_directory(node_and_address, monkeypatch):
    """Otherwise a ``vsync join`` that follows chooses other ports, which the firewall may block."""
    node, address = node_and_address
    occupied = []
    before_close(monkeypatch, StateDirectory, lambda: occupied.append(port_in_use(address, COUNT)))
    node.stop()
    assert occupied == [None]


def test_fence_agents_end_before_the_node_waits_for_its_disk(node_and_address, monkeypatch):
    node, _ = node_and_address
    order, closed = [Subprocesses, LocalStore, StateDirectory], []
    for kind in order:
        before_close(monkeypatch, kind, lambda kind=kind: closed.append(kind))
    node.stop()
    assert closed == order
