"""Listens for members of an existing cluster that still expect a node on this host. It sends nothing."""

from __future__ import annotations

import contextlib
import selectors
import socket
import time
from collections.abc import Iterable
from typing import NamedTuple

from vsync.transport.address import include_ipv4
from vsync.transport.refused_peers import USES_ZMQ
from vsync.transport.udp_encryption import ENCRYPTED, PLAIN
from vsync.types.node_list import parse_address

#: Members call several times a second. The longest gaps are 1.7 s after a TCP connect that timed out, and 2 s
#: between two pings of an idle link.
LISTEN_S = 2.5
_ZMQ_SIGNATURE_BYTES = 10


class Call(NamedTuple):
    """A node on the host ``caller`` has called at the own ``address``."""

    caller: str
    address: str


def first_call(addresses: Iterable[str], seconds: float = LISTEN_S) -> Call | None:
    """Return the first call with either transport. Port scans and health checks do not count."""
    with contextlib.ExitStack() as opened, selectors.DefaultSelector() as selector:
        for address in dict.fromkeys(addresses):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with contextlib.suppress(OSError):  # the port belongs to another node of this host
                    selector.register(_listen(address, kind, opened), selectors.EVENT_READ, Call("", address))
        end = time.monotonic() + seconds
        while (remaining := end - time.monotonic()) > 0:
            for key, _ in selector.select(remaining):
                with contextlib.suppress(OSError):
                    if call := _read(key, selector, opened):
                        return call
    return None


def _listen(address: str, kind: socket.SocketKind, opened: contextlib.ExitStack) -> socket.socket:
    family, _, _, _, where = socket.getaddrinfo(*parse_address(address), type=kind)[0]
    port = opened.enter_context(socket.socket(family, kind))
    port.setblocking(False)
    port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
    include_ipv4(port)
    port.bind(where)
    if kind == socket.SOCK_STREAM:
        port.listen()
    return port


def _read(
    key: selectors.SelectorKey, selector: selectors.BaseSelector, opened: contextlib.ExitStack
) -> Call | None:
    port, call = key.fileobj, Call(*key.data)
    assert isinstance(port, socket.socket)
    if port.type == socket.SOCK_DGRAM:
        magic, source = port.recvfrom(2)
        return call._replace(caller=source[0]) if magic in (ENCRYPTED, PLAIN, USES_ZMQ) else None
    if not call.caller:
        connection, source = port.accept()
        selector.register(opened.enter_context(connection), selectors.EVENT_READ, call._replace(caller=source[0]))
        return None
    selector.unregister(port)
    with port:
        signature = port.recv(_ZMQ_SIGNATURE_BYTES)
    return call if signature[:1] == b"\xff" and signature[9:] == b"\x7f" else None
