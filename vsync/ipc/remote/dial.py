"""Opens a session with one of the nodes that a URL names."""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import time
from typing import Any, NamedTuple

from vsync.errors import NotConnected, ProtocolError
from vsync.helpers.clock import boot_us
from vsync.helpers.url import host_text, parse
from vsync.ipc.framing import Decoder, encode
from vsync.ipc.remote.lease import Answer
from vsync.ipc.remote.tls import client_context, reason
from vsync.ipc.socket_channel import CONNECT_S, RECEIVE, hello, welcomed

__all__ = ["BYE", "Line", "dial", "try_last"]

KEY_VARIABLE = "VSYNC_CLIENT_KEY"
NEXT_S = 1.5  #: for a node that is not the last to be tried
BYE = encode(["bye"])

Address = tuple[str, int]

_failed: dict[Address, float] = {}  # when each has last failed this process


class Line(NamedTuple):
    """A session that has its welcome and its first lease."""

    address: Address
    connection: ssl.SSLSocket
    decoder: Decoder
    welcome: dict[str, Any]
    answer: Answer

    @property
    def grants(self) -> bool:
        """False if the node drains or has no lease. Generation 0: it has no service with leases."""
        return bool(self.welcome.get("wanted")) and (self.answer.span > 0 or not self.answer.generation)

    def close(self) -> None:
        """End a session that was never used."""
        with self.connection, contextlib.suppress(OSError):
            self.connection.send(BYE)


def try_last(address: Address) -> None:
    """Prefer the other nodes from now on."""
    _failed[address] = time.monotonic()


def dial(url: str, name: str | None) -> Line:
    """Return a session with the first node that grants locks, or else with any. Raises ``NotConnected``."""
    _, hosts, options = parse(url)
    key = options.get("key") or os.environ.get(KEY_VARIABLE)
    if not key:
        raise NotConnected(f"{url} needs a client key; set {KEY_VARIABLE} to its file, or add ?key=FILE")
    context, troubles, spare = client_context(key), [], None
    order = sorted(hosts, key=lambda address: _failed.get(address, 0))
    for address in order:
        last = address == order[-1]
        try:
            line = _open(context, address, name, CONNECT_S if last and not spare else NEXT_S)
        except (OSError, ProtocolError) as e:
            troubles.append(f"{host_text(*address)} {_trouble(e)}")
            try_last(address)
            continue
        if line.grants or (last and not spare):
            return line
        line.close()
        spare = spare or address
    if spare:
        try:
            return _open(context, spare, name, CONNECT_S)
        except (OSError, ProtocolError) as e:
            troubles.append(f"{host_text(*spare)} {_trouble(e)}")
    raise NotConnected(f"no node can be used: {'; '.join(troubles)}")


def _open(context: ssl.SSLContext, address: Address, name: str | None, seconds: float) -> Line:
    with socket.create_connection(address, seconds) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = context.wrap_socket(plain)
    try:
        with contextlib.suppress(ConnectionError):  # the node may have said why
            connection.sendall(hello(name) + encode(["lease", boot_us()]))
        decoder = Decoder()
        welcome, _ = welcomed(_next(connection, decoder), None)
        while (frame := _next(connection, decoder))[:1] != ["lease"]:
            pass  # a push, for which nobody has a handler yet
        return Line(address, connection, decoder, welcome, Answer.of(frame))
    except BaseException:
        connection.close()
        raise


def _next(connection: ssl.SSLSocket, decoder: Decoder) -> Any:
    while (frame := decoder.next()) is None:
        if not (data := connection.recv(RECEIVE)):
            raise ProtocolError("it has closed the connection")
        decoder.feed(data)
    return frame


def _trouble(error: OSError | ProtocolError) -> str:
    if isinstance(error, TimeoutError):
        return "does not answer"
    if isinstance(error, ConnectionRefusedError):
        return "is not there (does vsyncd run, with [remote] listen?)"
    if isinstance(error, ssl.SSLCertVerificationError):
        return "does not have the key list for which this client key was made"
    if "unknown ca" in reason(error):
        return "refuses this client key: it is revoked, or not yet in that node's list"
    return f"cannot be used: {reason(error)}"
