"""Clusters with two links for each node, of which the first can be cut for all nodes: silently, as when a switch
fails.

Without root the packets pass relays of this process: the address that other nodes have of a node's first link is
that of a relay, and the node listens elsewhere (``[node] listen``). With root every link is a network of its own.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from tests.lab.ring.relay import TcpRelay, UdpRelay
from tests.lab.ring_bench.failover.subject import CabledSubject, LocalSubject
from vsync.testing.local_cluster import LocalCluster


class RelayCables:
    """Puts a relay in front of link 0 of every node of a cluster that has not been started."""

    def __init__(self, cluster: LocalCluster, transport: str) -> None:
        relay = TcpRelay if transport == "zmq" else UdpRelay
        self.relays = [relay(int(node.address.rpartition(":")[2])) for node in cluster.nodes]
        for node in cluster.nodes:
            text = node.config.read_text()
            for other, cable in zip(cluster.nodes, self.relays, strict=True):
                text = text.replace(f'"{other.address}"', f'"127.0.0.1:{cable.port}"')
            listen = ", ".join(f'"{address}"' for address in node.addresses)
            node.config.write_text(text.replace("[node]\n", f"[node]\nlisten = [{listen}]\n"))

    def cut(self) -> None:
        """Let nothing pass from now on, without an error for the nodes."""
        for relay in self.relays:
            relay.cut()

    def heal(self) -> None:
        """Let everything pass again."""
        for relay in self.relays:
            relay.heal()

    def close(self) -> None:
        """End: the ports of the relays refuse from now on."""
        for relay in self.relays:
            relay.close()


class _Switch:
    """The bridge of link 0 in a network of namespaces."""

    def __init__(self, cluster: CabledSubject) -> None:
        self._cluster = cluster

    def cut(self) -> None:
        for name in self._cluster.names:
            self._cluster.network.unplug(name)

    def heal(self) -> None:
        for name in self._cluster.names:
            self._cluster.network.plug(name)


Cables = RelayCables | _Switch


@contextlib.contextmanager
def relays(transport: str) -> Iterator[tuple[LocalSubject, Cables]]:
    """Start a cluster whose link 0 leads through relays."""
    cluster = LocalSubject(links=2, settings={"transport": transport})
    with contextlib.closing(RelayCables(cluster, transport)) as cables, cluster:
        yield cluster, cables


@contextlib.contextmanager
def namespaces(transport: str) -> Iterator[tuple[LocalSubject, Cables]]:
    """Start a cluster whose links are bridges. Needs root (``network_namespaces.missing``)."""
    with CabledSubject(links=2, prefix="vslnk", net="10.99", transport=transport) as cluster:
        yield cluster, _Switch(cluster)
