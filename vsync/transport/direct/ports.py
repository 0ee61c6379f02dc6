"""The UDP sockets of the direct path: one for each address at which the node listens for TCP."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from typing import Any

from vsync.helpers.logs import get_logger
from vsync.transport.address import Target, include_ipv4
from vsync.transport.datagrams.reader import DatagramReader
from vsync.transport.datagrams.sockets import open_socket

LEAST_MTU = 1280  #: of IPv6; nearly every IPv4 path carries it, too. No datagram of a direct path is larger
RETRY_US = 2_000_000  #: between two attempts to bind a port
_MAPPED = "::ffff:"  # prefix of an IPv4 address in an IPv6 socket

_log = get_logger("vsync.transport")


class Ports:
    """Opens and closes the sockets. A port that cannot be bound is retried, and is never an error.

    ``changed`` is called after ``readers`` has changed, and before a socket that was removed from it is closed.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self.readers: dict[int, DatagramReader[bytes]] = {}  #: by descriptor
        self._changed = changed
        self._bound: dict[tuple[int, str], socket.socket] = {}  # by link and address
        self._unbound: dict[tuple[int, str], Target] = {}
        self._retry_at = 0

    def bind(self, link: int, at: str, listener: int) -> None:
        """Bind the address of this TCP listener, for which libzmq has resolved any wildcard or interface name."""
        self._unbound[link, at] = _address_of(listener)
        if error := self._try_to_bind((link, at)):
            _log.warning("direct_path_unavailable", link=link, address=at, why=error)

    def unbind(self, link: int, at: str) -> None:
        """Close the socket at this address, if there is one."""
        self._unbound.pop((link, at), None)
        if (sock := self._bound.pop((link, at), None)) is not None:
            del self.readers[sock.fileno()]
            self._changed()
            sock.close()

    def retry(self, now: int) -> None:
        """Try again to bind the ports that were unavailable, if it is time to."""
        if self._unbound and now >= self._retry_at:
            self._retry_at = now + RETRY_US
            for key in list(self._unbound):
                self._try_to_bind(key)

    def route(self, link: int, target: Target) -> tuple[socket.socket, tuple[Any, ...]] | None:
        """Return a socket of this link that can send to ``target``, and the address in the form that it needs."""
        family, address = target
        for (its_link, _), sock in self._bound.items():
            if its_link != link:
                continue
            if sock.family == family:
                return sock, address
            if family == socket.AF_INET and sock.getsockname()[0] == "::":
                return sock, (_MAPPED + address[0], address[1])
        return None

    def close(self) -> None:
        """Close all sockets. Idempotent."""
        for sock in self._bound.values():
            sock.close()

    def _try_to_bind(self, key: tuple[int, str]) -> str:
        """Return the error, or an empty string."""
        family, address = self._unbound[key]
        try:
            with contextlib.ExitStack() as opened:
                sock = opened.enter_context(open_socket(family, channel=0))
                include_ipv4(sock)
                sock.bind(address)
                opened.pop_all()
        except OSError as e:
            return f"cannot bind the UDP port ({e.strerror}); all frames use TCP"
        del self._unbound[key]
        self._bound[key] = sock
        self.readers[sock.fileno()] = DatagramReader(sock.recv, LEAST_MTU)
        self._changed()
        return ""


def _address_of(listener: int) -> Target:
    borrowed = socket.socket(fileno=listener)
    try:
        family, address = borrowed.family, borrowed.getsockname()
    finally:
        borrowed.detach()
    if address[0].startswith(_MAPPED):
        return socket.AF_INET, (address[0].removeprefix(_MAPPED), address[1])
    return family, address
