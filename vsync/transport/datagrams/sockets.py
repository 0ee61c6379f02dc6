"""Open UDP sockets, and ask the kernel how much their paths carry. Channel 0 is for data, and 1 for tokens."""

from __future__ import annotations

import contextlib
import socket
from typing import Any

from vsync.transport.address import Target, not_bound, target_of
from vsync.types.node_list import parse_address

BUFFER = 8 << 20  #: of a data socket, if the system grants it
DEFAULT_MTU = 1500
_HEADERS = {socket.AF_INET: 28, socket.AF_INET6: 48}
_MTU_OPTION = {socket.AF_INET: (socket.IPPROTO_IP, 14), socket.AF_INET6: (socket.IPPROTO_IPV6, 24)}
_SO_RCVBUFFORCE, _SO_SNDBUFFORCE = 33, 32


def open_listener(at: str, channel: int, opened: contextlib.ExitStack) -> socket.socket:
    """Return a socket that is bound to the port of this channel. Raises ``OSError``."""
    try:
        target = target_of(at)
        sock = opened.enter_context(open_socket(target[0], channel))
        sock.bind(channel_address(target, channel))
    except OSError as e:
        raise not_bound(f"{at} (port {parse_address(at)[1] + channel})", e, "ss -lunp") from e
    # From now on the port can be shared, but only with sockets that ask for it, such as those to the peers.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return sock


def channel_address(target: Target, channel: int) -> tuple[Any, ...]:
    """Tokens have the next port."""
    host, port, *more = target[1]
    return (host, port + channel, *more)


def open_socket(family: socket.AddressFamily, channel: int) -> socket.socket:
    """Return a socket that never blocks. One for data has large buffers."""
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    if channel == 0:
        for force, plain in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
            try:
                sock.setsockopt(socket.SOL_SOCKET, force, BUFFER)  # beyond the system's limit; needs a privilege
            except OSError:
                sock.setsockopt(socket.SOL_SOCKET, plain, BUFFER)
    return sock


def largest_datagram(sock: socket.socket | None, configured_mtu: int) -> int:
    """Return how much one packet from this connected socket carries. An unknown path counts as Ethernet."""
    mtu, family = DEFAULT_MTU, socket.AF_INET6
    if sock is not None:
        family = sock.family
        with contextlib.suppress(OSError):
            mtu = sock.getsockopt(*_MTU_OPTION[family])
    return min(mtu, configured_mtu or mtu) - _HEADERS[family]
