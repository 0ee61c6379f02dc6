"""Open and read UDP sockets, and ask the kernel how much their paths carry.

Channel 0 is for data, and 1 for tokens.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from typing import Any, Generic, TypeVar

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


# -- reader ----------------------------------------------------------------------------------------------------
# Read from a UDP socket that a poll has found readable, with as few system calls as possible.
#
# Usually a single datagram waits, and a second read would only fail. If more wait, the next poll reports the socket
# again. Under heavy load, however, a whole turn of the loop for each datagram is too slow. So every few turns the
# reader continues until the socket is empty, and it keeps doing that for as long as it finds several datagrams.

SINGLE_READS = 16  #: turns with one read, between two turns that look for a backlog
_T = TypeVar("_T")


class DatagramReader(Generic[_T]):
    """The reading side of one socket that never blocks.

    ``receive`` is the socket's ``recv``, or its slower ``recvfrom``. A datagram is cut off after ``max_bytes``.
    """

    __slots__ = ("_max_bytes", "_receive", "_single_reads", "error")

    def __init__(self, receive: Callable[[int], _T], max_bytes: int) -> None:
        #: The kernel's report about a datagram that was sent. The caller clears it.
        self.error: OSError | None = None
        self._receive, self._max_bytes = receive, max_bytes
        self._single_reads = 0

    def read(self, limit: int, until_empty: bool = False) -> list[_T]:
        """Return at most ``limit`` datagrams."""
        datagrams = []
        try:
            datagrams.append(self._receive(self._max_bytes))
            if self._single_reads and not until_empty:
                self._single_reads -= 1
                return datagrams
            while len(datagrams) < limit:
                datagrams.append(self._receive(self._max_bytes))
        except BlockingIOError:
            pass
        except OSError as e:
            self.error = e
        self._single_reads = 0 if len(datagrams) > 2 else SINGLE_READS
        return datagrams
