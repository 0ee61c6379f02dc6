"""Three nodes in this process, on one network in memory."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import dlm
import vsync
from dlm.plugin import service
from tests.dlm.client.embedded import skip_first_grace_period
from tests.timers import timers
from tests.waiting import until
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer

PEERS = tuple(Peer(number, name, (f"127.0.0.1:{number}",)) for number, name in enumerate("abc", 1))


def cached(locks: dlm.Client) -> bool:
    """True if a client has an idle lock that its node has not taken back."""
    cache = locks._latest_session.cache
    return any(map(cache.find, list(cache.idle)))


class Three:
    """Nodes a, b and c, without a keep time; ``client`` connects to one of them."""

    def __init__(self) -> None:
        self.hub = MemoryHub()
        self.nodes: dict[str, vsync.Node] = {}
        self._folder = tempfile.TemporaryDirectory(prefix="three-")  # jobs and counters need state directories
        self._clients: list[dlm.Client] = []
        self._first = ClusterConfig("test", 1, PEERS, timing=timers(keep=0))

    def start(self) -> None:
        for peer in PEERS:
            config = replace(self._first, node=peer.node)
            transport, state_dir = self.hub.transport(peer.node), f"{self._folder.name}/{peer.name}"
            node = vsync.Node(config=config, transport=transport, services=[service(config)], state_dir=state_dir)
            self.nodes[peer.name] = node.start()
        skip_first_grace_period(*self.nodes.values())

    def wait_members(self, count: int) -> None:
        """Until the nodes that still run are in one primary view of ``count``."""

        def together() -> bool:
            views = [self.nodes[name].status()["view"] for name in list("abc")[:count]]
            return all(view and view["primary"] and len(view["members"]) == count for view in views)

        until(together, f"a view of {count}")

    def client(self, name: str) -> dlm.Client:
        client = dlm.Client(self.nodes[name])
        self._clients.append(client)
        return client

    def cut_off(self, number: int) -> None:
        """Node ``number`` sees nobody any more, and nobody it."""
        for peer in PEERS:
            if peer.node != number:
                self.hub.cut(number, peer.node)

    def end_clients(self) -> None:
        for client in self._clients:
            client.close()
        self._clients.clear()

    def stop(self) -> None:
        self.end_clients()
        for node in self.nodes.values():
            node.stop(graceful=False)
        self._folder.cleanup()

    @classmethod
    @contextmanager
    def started(cls) -> Iterator[Three]:
        three = cls()
        try:
            three.start()
            yield three
        finally:
            three.stop()
