"""TLS 1.3 by OpenSSL. Each end accepts only the certificates that it was given, so host names do not matter."""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterable
from typing import Any

from vsync.errors import NotConnected
from vsync.helpers.files import read_file

__all__ = ["TlsSocket", "client_context", "node_context", "reason"]

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_NOT_NOW = ssl.SSLWantReadError, ssl.SSLWantWriteError


class TlsSocket(ssl.SSLSocket):
    """Raises what a plain socket would. What ``send`` has not taken must be offered again, unchanged."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        try:
            return super().recv(buflen)
        except _NOT_NOW:
            raise BlockingIOError from None

    def send(self, data: Any, flags: int = 0, **of_gevent: Any) -> int:
        try:
            return super().send(data, **of_gevent)
        except _NOT_NOW:
            raise BlockingIOError from None
        except ssl.SSLError as e:
            raise BrokenPipeError(reason(e)) from None


def _context(protocol: int, own: str, trusted: str | bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.sslsocket_class = TlsSocket
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(own, password="")  # without a password OpenSSL may ask the terminal
    if trusted:
        context.load_verify_locations(cadata=trusted)
    return context


def node_context(key_list: str, clients: Iterable[bytes]) -> ssl.SSLContext:
    """Return the context of a node that admits these certificates. Raises ``OSError``."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, key_list, b"".join(clients))
    context.num_tickets = 0  # every connection proves its key
    return context


def client_context(path: str) -> ssl.SSLContext:
    """Read a client key: its secret, its certificate, and that of the nodes. Raises ``NotConnected``."""
    try:
        _, nodes = _CERTIFICATE.findall(read_file(path, 1).decode("ascii"))
        return _context(ssl.PROTOCOL_TLS_CLIENT, path, nodes)
    except (ValueError, ssl.SSLError):
        raise NotConnected(f"{path} is not a client key; an operator makes one with vsync clients add") from None
    except OSError as e:
        raise NotConnected(f"the client key {path} cannot be read: {e.strerror}") from None


def reason(error: Exception) -> str:
    """Return an error of the network or of TLS in a few words."""
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", None):
        return error.reason.lower().replace("_", " ")
    return getattr(error, "strerror", None) or str(error)
