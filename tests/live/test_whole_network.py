"""Faults of the whole network that evict no node: a short outage, and the loss of all IP fragments."""

import shutil
from contextlib import ExitStack, closing

import pytest

import dlm
from tests.lab.ring.network_namespaces import NetnsCluster
from tests.live.arena import needs_network
from tests.live.helpers import status, works
from tests.waiting import until
from vsync.transport.config import TRANSPORTS

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.alone, needs_network]


def cluster(transport):
    return NetnsCluster(nodes=5, transport=transport, prefix="vsout", net="10.72")


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_all_nodes_keep_their_locks_through_an_outage(transport):
    """The locks are not kept: the keep time would hide an eviction."""
    with cluster(transport) as net, ExitStack() as opened:
        clients = {
            node.name: opened.enter_context(closing(dlm.connect(node.url, keep=False))) for node in net.nodes
        }
        held = [client.acquire(name, timeout=20) for name, client in clients.items()]
        earlier = {view["id"] for name in net.names for view in status(net, name)["history"]}
        for seconds in (0.7, 1.2, 1.5):
            net.network.outage(seconds)
            works(net, f"after {seconds}")
            net.wait_view(net.names)
            until(lambda: all(lock.valid for lock in held), "all locks are valid", 20)
            views = [view for name in net.names for view in status(net, name)["history"]]
            assert not [view for view in views if view["left"] and view["id"] not in earlier], seconds
            if transport == "zmq" and seconds > 1:  # new connections have overtaken the retransmissions of TCP
                assert any(status(net, name)["io"]["frames_repeated"] for name in net.names)


@pytest.mark.skipif(not shutil.which("nft"), reason="nft is not installed")
def test_a_node_returns_through_a_network_that_drops_fragments():
    """The commit token of five nodes is larger than an Ethernet packet."""
    with cluster("udp") as net, dlm.connect(net["a"].url, keep=False) as locks:
        held = locks.acquire("x", timeout=20)
        net.network.drop_fragments()
        net.leave("c")
        net.restart("c")
        net.wait_view(net.names)
        assert held.valid
        assert status(net, "a")["io"]["frames_split"]
