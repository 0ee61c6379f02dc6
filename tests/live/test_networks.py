"""Real daemons get a second network, an address of the wrong kind, and their own address late."""

from __future__ import annotations

import json

import pytest

import dlm
from tests.lab.ring.network_namespaces import NetnsCluster, ip, missing
from tests.live.commands import vsync
from tests.live.helpers import log_lines, status, works
from tests.timers import LiveCluster, timers_ms
from tests.waiting import until
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]
both = pytest.mark.parametrize("kind", ["zmq", "udp"])


def nodes(cluster, at, *words):
    done = vsync(cluster, at, "nodes", *words, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def links_are(cluster, name, *states):
    until(lambda: tuple(row["state"] for row in status(cluster, name)["transport"]["links"]) == states, name)


@both
def test_a_second_network_is_added_while_a_lock_is_held(kind):
    with (
        LiveCluster(settings={"transport": kind}) as cluster,
        dlm.connect(cluster["a"].url) as locks,
        locks.acquire("held") as held,
    ):
        second = {node.name: node.address.replace(".1:", ".2:") for node in cluster.nodes}
        pairs = [f"{name}={address}" for name, address in second.items()]
        cluster.leave("c")
        cluster.wait_view("ab")
        assert "c=HOST:PORT" in vsync(cluster, "a", "nodes", "add-link", *pairs[:2]).stderr
        assert nodes(cluster, "a", "add-link", *pairs)["differs"] == ["has 1 link, not 2"]
        cluster.restart("c")  # it has missed the change
        cluster.wait_view("abc")
        for name in "abc":
            links_are(cluster, name, *["up"] * 4)

        nodes(cluster, "b", "remove-link")
        cluster.leave("c")
        text = cluster["c"].config.read_text()
        for node in cluster.nodes:
            text = text.replace(node.address, f'{node.address}", "{second[node.name]}')
        cluster["c"].config.write_text(text)
        cluster.restart("c")
        cluster.wait_view("abc")
        links_are(cluster, "c", "up", "up")
        assert log_lines(cluster["c"], "has 2 links, not 1")
        assert nodes(cluster, "c", "add-link", *pairs)["differs"] == []
        links_are(cluster, "c", *["up"] * 4)
        assert held.valid
        works(cluster)


def test_udp_refuses_an_ipv6_node_before_it_is_ordered():
    with LiveCluster(1, settings={"transport": "udp"}) as cluster:
        done = vsync(cluster, "a", "nodes", "add", "b", f"[::1]:{free_ports(1)[0]}", "--votes", "0")
        assert done.returncode == 1
        assert "must use the same IP version" in done.stderr
        assert status(cluster, "a")["services"]["nodes"]["version"] == 1


@both
def test_the_own_address_comes_late_and_an_added_link_carries_the_ring(kind):
    if why := missing():
        pytest.skip(f"network namespaces: {why}")
    with NetnsCluster(timers_ms(), nodes=2, links=2, prefix="vslate", net="10.89", transport=kind) as cluster:
        links_are(cluster, "a", "up", "up")
        nodes(cluster, "a", "remove-link")
        cluster.leave("b")
        address = f"{cluster.network.address('b')}/24", "dev", "e0"
        ip("-n", "vslate2", "addr", "del", *address)
        cluster.restart("b")
        until(lambda: cluster.status("b"), "b runs")
        assert "Network the node's own address 10.89.0.2:7400" in vsync(cluster, "b", "status").stdout
        ip("-n", "vslate2", "addr", "add", *address)
        cluster.wait_view("ab")
        assert status(cluster, "b")["transport"]["warnings"] == []

        nodes(cluster, "a", "add-link", *(f"{node.name}={node.addresses[1]}" for node in cluster.nodes))
        links_are(cluster, "a", "up", "up")
        cluster.network.unplug("b")
        works(cluster)
        links_are(cluster, "a", "down", "up")
        assert "only the last link reaches b" in vsync(cluster, "a", "nodes", "remove-link").stderr
