"""Calls at a node's join port."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from vsync.errors import RequestFailed
from vsync.helpers.url import host_and_port
from vsync.ipc.remote.tls import reason
from vsync.keystore.ports import join_address
from vsync.management import messages
from vsync.management.certificates import caller_context, pin_shown

__all__ = ["call", "certificate_at"]

CONNECT_S = 2.0


def call(
    address: str, secrets: Mapping[bytes, bytes], verb: str, args: Mapping[str, Any], seconds: float = 5.0
) -> dict[str, Any]:
    """Make a request at the node with this address. ``secrets``: what to show, by the pins that are trusted.

    Raises ``RequestFailed``; with the code ``unreachable`` or ``foreign`` if no trusted node has answered.
    """
    with _connection(address) as connection:
        secret = secrets.get(pin_shown(connection.getpeercert(binary_form=True) or b""))
        if secret is None:
            raise RequestFailed("foreign", f"{join_address(address)} has another cluster key")
        connection.settimeout(seconds)
        messages.send(connection, messages.Request(verb, secret, args).encode())
        return messages.decode_reply(verb, messages.receive(connection, messages.MAX_REPLY))


def certificate_at(address: str) -> bytes:
    """Return the certificate that a node shows. Raises ``RequestFailed``."""
    with _connection(address) as connection:
        return connection.getpeercert(binary_form=True) or b""


@contextmanager
def _connection(address: str) -> Iterator[ssl.SSLSocket]:
    port = join_address(address)
    try:
        with socket.create_connection(host_and_port(port), CONNECT_S) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with caller_context().wrap_socket(plain) as connection:
                yield connection
    except (OSError, ValueError) as e:
        why = "timed out" if isinstance(e, TimeoutError) else reason(e).lower()
        raise RequestFailed("unreachable", f"{port} does not answer ({why})") from None
