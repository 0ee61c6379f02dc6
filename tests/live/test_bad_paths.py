"""``vsync check`` names a host that loses packets, drops large ones, or has lost its address.

The ring uses a spare link in place of one that drops large packets.
"""

import shutil

import pytest

import vsync
from tests.lab.ring.network_namespaces import NetnsCluster, missing
from tests.live.helpers import status, view_ids
from tests.timers import timers_ms
from tests.waiting import until
from vsync.monitoring.health import findings
from vsync.transport.config import TRANSPORTS

MISSING = missing() or ("" if shutil.which("nft") else "nft is not installed")
pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.skipif(bool(MISSING), reason=f"network namespaces: {MISSING}"),
    pytest.mark.parametrize("transport", TRANSPORTS),
]


def cluster(transport, links=1):
    return NetnsCluster(timers_ms(), transport=transport, links=links, prefix="vsbad", net="10.87")


def says(net, name, text):
    return any(text in finding.cause for finding in findings(status(net, name)))


def test_loss(transport):
    with cluster(transport) as net:
        net.network.lose("c", 0.2)
        until(lambda: says(net, "a", "the host of c loses packets"), "it is named", 60)


def test_a_dead_spare_link_is_no_loss(transport):
    with cluster(transport, links=2) as net:
        net.network.unplug("c", 1)
        until(lambda: says(net, "a", "link 1 is down"), "it is named", 60)
        own = status(net, "a")["facts"][0]["uptime_us"]
        until(lambda: status(net, "a")["facts"][0]["uptime_us"] > own + 8_000_000, "eight samples more", 60)
        assert not any(row.get("loss") for row in status(net, "a")["facts"])


def test_a_switch_port_with_a_small_mtu(transport):
    with cluster(transport) as net:
        net.network.narrow("c", 1400)
        until(lambda: says(net, "a", "c gets small packets from a, b but no large ones"), "it is named", 60)
        net.network.narrow("c", 1500)
        until(lambda: not says(net, "a", "small packets"), "it is mended", 60)


@pytest.mark.alone  # beside other tests the change of the link can take longer than the token timeout
def test_a_spare_link_replaces_a_narrow_one_until_that_is_repaired(transport):
    def used(net):
        return {
            row["link"]
            for name in net.names
            for row in status(net, name)["transport"]["links"]
            if row["used"] and "c" in (name, row["name"])
        }

    with cluster(transport, links=2) as net, vsync.connect(net["a"].url) as client:
        until(lambda: used(net) == {0}, "the first link is in use")
        group, views = client.join("large"), view_ids(net)
        net.network.narrow("c", 1400)
        group.send(bytes(20_000), order="safe", wait=True, timeout=30)
        until(lambda: says(net, "a", "c gets small packets from a, b but no large ones"), "it is named", 60)
        until(lambda: used(net) == {1}, "the spare link is in use", 60)
        net.network.narrow("c", 1500)
        until(lambda: used(net) == {0}, "the first link is in use again", 60)
        assert view_ids(net) == views


def test_a_lost_address_comes_first_and_is_remembered(transport):
    with cluster(transport) as net:
        net.network.take_address("c")
        until(lambda: says(net, "c", "no longer has the address") and says(net, "c", "no quorum"), "both", 60)
        assert "no longer has the address" in findings(status(net, "c"))[0].cause
        net.network.give_address("c")
        until(lambda: all(says(net, name, "c dropped out of the cluster") for name in "abc"), "it is back", 60)
