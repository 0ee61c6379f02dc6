"""Calls at a node's join port."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import Any

from vsync.cluster.keystore.ports import join_address
from vsync.cluster.management import messages
from vsync.cluster.management.certificates import SEEKER_NAME, caller_context, pin_shown
from vsync.errors import RequestFailed
from vsync.helpers.url import host_and_port
from vsync.ipc.portability import without_sigpipe
from vsync.ipc.remote.host_names import connect
from vsync.ipc.remote.key_exchange import ClientContexts
from vsync.ipc.remote.tls import reason

CONNECT_S = 2.0  #: for the connection, and again for the handshake
#: A host that asks all others again and again pauses this long for each one that has answered. Otherwise the
#: handshakes grow with the square of the cluster's size, and peak just when the ring is struggling to form.
PAUSE_PER_CALL_S = 0.25


class HandshakeFailed(RequestFailed):
    """The port is open, but TLS has failed. The code is ``unreachable``, and the text includes the remedy."""


class HandshakeTimedOut(RequestFailed):
    """The host has accepted the connection, as it does for a paused daemon. The code is ``unreachable``."""


def call(
    address: str, secrets: Mapping[bytes, bytes], verb: str, args: Mapping[str, Any], seconds: float = 5.0
) -> dict[str, Any]:
    """Make a request at the node with this address. ``secrets``: what to show, by the pins that are trusted.

    Raises ``RequestFailed``; with the code ``unreachable`` or ``foreign`` if no trusted node has answered.
    ``seconds`` limits the whole call.
    """
    deadline = time.monotonic() + seconds
    with _connection(address, deadline, SEEKER_NAME if verb in messages.SEEKER_VERBS else None) as connection:
        secret = secrets.get(pin_shown(connection.getpeercert(binary_form=True) or b""))
        if secret is None:
            raise RequestFailed("foreign", f"{join_address(address)} has a different cluster key")
        messages.send(connection, messages.Request(verb, secret, args).encode(), deadline)
        return messages.decode_reply(verb, messages.receive(connection, messages.MAX_REPLY, deadline))


def certificate_at(address: str) -> bytes:
    """Return the certificate that a node shows. Raises ``RequestFailed``."""
    with _connection(address, time.monotonic() + 2 * CONNECT_S) as connection:
        return connection.getpeercert(binary_form=True) or b""


@contextmanager
def _connection(address: str, deadline: float, server_name: str | None = None) -> Iterator[ssl.SSLSocket]:
    port = join_address(address)
    try:
        with _open(port, deadline, server_name) as connection:
            yield connection
    except (OSError, ValueError) as e:
        why = "timed out" if isinstance(e, TimeoutError) else reason(e).lower()
        raise RequestFailed("unreachable", f"{port} does not respond ({why})") from None


@cache
def _contexts() -> ClientContexts:
    """Every change of the key store takes several handshakes with each member, so their cost matters."""
    return ClientContexts(caller_context)


def _open(port: str, deadline: float, server_name: str | None) -> ssl.SSLSocket:
    context = _contexts().for_node(port)
    with connect(host_and_port(port), min(CONNECT_S, messages.time_left(deadline))) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.settimeout(min(CONNECT_S, messages.time_left(deadline)))
        try:
            return _handshake(context, plain, port, server_name)
        except HandshakeFailed as e:
            error = e.__context__
            if not (isinstance(error, ssl.SSLError) and _contexts().fall_back(port, context, error)):
                raise
    return _open(port, deadline, server_name)


def _handshake(context: ssl.SSLContext, plain: socket.socket, port: str, server_name: str | None) -> ssl.SSLSocket:
    try:
        return without_sigpipe(lambda: context.wrap_socket(plain, server_hostname=server_name))
    except TimeoutError:
        raise HandshakeTimedOut("unreachable", f"{port} does not respond (timed out)") from None
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError):  # the node has closed the connection
        raise
    except ssl.SSLError as e:
        remedy = "if vsyncd listens on that port, allow TLS 1.3 with Ed25519 in the OpenSSL policy of both hosts"
        raise HandshakeFailed("unreachable", f"{port} failed the TLS handshake ({reason(e)}); {remedy}") from None
