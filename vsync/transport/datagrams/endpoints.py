"""The sockets of the ``udp`` transport. They come in pairs: one for data, and one for tokens."""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from vsync.transport.address import Target
from vsync.transport.datagrams.reader import DatagramReader
from vsync.transport.datagrams.sockets import channel_address, open_listener, open_socket

_CHANNELS = (0, 1)
_BUFFER_BYTES = 1 << 16


@dataclass(slots=True)
class PeerPath:
    """One link to one peer: whether a process listens at its end."""

    heard: bool = False  #: an authentic datagram has come since the peer was last reported as dead
    refused: int = 0  #: times in a row, with no datagram in between


@dataclass(slots=True)
class Endpoint:
    """One socket, for data or for tokens: to one peer, or for what comes from any address."""

    socket: socket.socket
    channel: int
    link: int
    address: str  #: the peer's, or the own one
    node: int = 0  #: 0: any
    path: PeerPath = field(default_factory=PeerPath)
    reader: DatagramReader[tuple[bytes, Any]] = field(init=False)

    def __post_init__(self) -> None:
        self.reader = DatagramReader(self.socket.recvfrom, _BUFFER_BYTES)


def open_own(link: int, at: str) -> list[Endpoint]:
    """Return the pair that listens at this node's address. Raises ``OSError``."""
    with contextlib.ExitStack() as opened:
        pair = [Endpoint(open_listener(at, channel, opened), channel, link, at) for channel in _CHANNELS]
        opened.pop_all()
    return pair


def open_to_peer(node: int, link: int, address: str, target: Target, own: socket.socket) -> list[Endpoint]:
    """Return a pair that is connected to ``target``, and shares the ports of ``own``. Raises ``OSError``."""
    source, path, pair = (target[0], own.getsockname()), PeerPath(), []
    with contextlib.ExitStack() as opened:
        for channel in _CHANNELS:
            sock = opened.enter_context(open_socket(target[0], channel))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind(channel_address(source, channel))
            sock.connect(channel_address(target, channel))
            pair.append(Endpoint(sock, channel, link, address, node, path))
        opened.pop_all()
    return pair


def choose_source(listeners: Iterable[socket.socket], target: Target) -> socket.socket:
    """Return the socket from whose address ``target`` can be reached. Raises ``OSError``."""
    family, address = target
    own = [sock for sock in listeners if sock.family == family]
    if not own:
        raise OSError(errno.EAFNOSUPPORT, "with transport udp both ends of a link must use the same IP version")
    if len(own) > 1:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(address)  # the kernel chooses a source; nothing is sent
            own.sort(key=lambda sock: sock.getsockname()[0] != probe.getsockname()[0])
    return own[0]
