"""What the transports with sockets of their own share: routes, and the probes for the size of packets."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Sequence

from vsync.errors import ConfigError
from vsync.helpers.clock import boot_us
from vsync.transport.address import is_loopback
from vsync.transport.cluster_key import Keys
from vsync.transport.redundant import RedundantLinks
from vsync.transport.routes import Routes, Sockets
from vsync.types.node_list import parse_address
from vsync.types.views import ClusterConfig


class SocketLinks(RedundantLinks, Sockets):
    """Base of ``ZmqTransport`` and ``UdpTransport``, which have sockets of their own."""

    _routes: Routes

    def __init__(self, config: ClusterConfig, listen: Sequence[str], keys: Keys, counters: Iterable[str]) -> None:
        super().__init__(config, listen, keys, counters)
        self._routes = Routes(self)

    def _start(self) -> None:
        """Open what can be opened now. Raises ``TransportError``."""
        self._routes.start(self._own_addresses(), self._peer_addresses(), boot_us())

    @abstractmethod
    def _put_probe(self, node: int, link: int, frame: bytes, large: bool) -> None:
        """Send a probe so that its loss holds up no other frame. Pad a ``large`` one to fill a packet."""

    def _probe_sizes(self, now: int) -> None:
        for node, link in self._peer_addresses():
            if self._can_probe(node, link):
                self._send_probes(node, link, self.quality.probes[node, link].due(now))

    def _can_probe(self, node: int, link: int) -> bool:
        host, _ = parse_address(self._peers[node].peer.addresses[link])
        return (self._link_up(node, link) or self.accepted(node, link)) and not is_loopback(host)

    def _send_probes(self, node: int, link: int, probes: Iterable[bool]) -> None:
        for large in probes:
            self._put_probe(node, link, self._probe_frame(link, large), large)

    def _numeric(self, address: str) -> list[str]:
        """Return where a stranger's address leads. A name is looked up for the next time."""
        try:
            self._routes.names.ask(address)
        except ConfigError:
            return []
        return self._routes.names.numeric(address)
