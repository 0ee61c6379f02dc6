"""Connects the real direct paths of a simulated process to the simulated network."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from vsync.transport.direct.paths import DirectPaths
from vsync.transport.link_monitor import LinkTiming
from vsync.transport.remote_peer import RemotePeer
from vsync.types.views import Peer

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode


#: What begins with one of these is not a frame of the ring.
DATAGRAM, _CONTROL, _PING, _PONG = KINDS = b"udp:", b"tcp:", b"ping", b"pong"
_LINK = 0


class DirectPort:
    """Serves ``DirectPaths`` as its TCP transport and its UDP socket. ``send`` takes two node ids and a message."""

    def __init__(self, node: SimNode, send: Callable[[int, int, bytes], None]) -> None:
        self.node, self._send = node, send
        self.counters: dict[str, int] = Counter()
        self.readers = {_LINK: self}
        self.paths = DirectPaths(self, node.id, 1, False, 0, lambda: None, node.clock)
        self.paths.ports = cast(Any, self)
        self._peers: dict[int, RemotePeer] = {}
        self._datagram = b""

    def connect(self, peer: int) -> None:
        """TCP has connected to a process of this node."""
        self._peers[peer] = RemotePeer(Peer(peer, f"n{peer}", (f"n{peer}:1",)), 1, self.node.clock(), LinkTiming())
        self.paths.update_peers(self._peers)
        self.paths.connected(peer, _LINK, cast(Any, (peer,)))

    def disconnect(self, peer: int) -> None:
        """That process has ended."""
        self.paths.disconnected(peer, _LINK)

    def take(self, src: int, message: bytes) -> None:
        """Read a message, and pass the ring's frames to the node."""
        kind, body = message[: len(DATAGRAM)], message[len(DATAGRAM) :]
        if kind == DATAGRAM:
            frames: list[bytes] = []
            self._datagram = body
            self.paths.receive(self.readers, frames, False)
            for frame in frames:
                self.node.receive(src, frame)
        elif kind == _CONTROL:
            self.paths.take_message(body)
        elif kind == _PING:
            self._send(self.node.id, src, _PONG + body)
        elif src in self._peers:
            self.paths.take_pong(src, int.from_bytes(body))

    # -- in place of TCP

    def send_control(self, node: int, frame: bytes) -> None:
        """Send an offer or an answer."""
        self._send(self.node.id, node, _CONTROL + frame)

    def ask(self, node: int, link: int, number: int) -> None:
        """Send a ping."""
        self._send(self.node.id, node, _PING + number.to_bytes(4))

    def wake(self, remote: RemotePeer) -> None:
        """There are no periodic pings."""

    # -- in place of the ports and their socket

    def route(self, link: int, target: tuple[int]) -> tuple[DirectPort, tuple[int]]:
        """The address of a node is its id."""
        return self, target

    def retry(self, now: int) -> None:
        """The port is always bound."""

    def sendto(self, datagram: bytes, address: tuple[int]) -> None:
        """Send a datagram."""
        self._send(self.node.id, address[0], DATAGRAM + datagram)

    def read(self, most: int, until_empty: bool) -> list[bytes]:
        """Return the datagram that has just arrived."""
        return [self._datagram]
