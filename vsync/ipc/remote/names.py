"""Resolve the host names of nodes, and remember their addresses for the life of the process.

A client must reach another node within the keep time of its locks, and a silent name server can take longer than
that. An outdated address is harmless, because a node must prove that it belongs to the cluster.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
import threading
import time
from collections.abc import Mapping
from typing import Any

ANSWER_S = 1.0  #: a name server that takes longer is not waited for, if the name's addresses are remembered

Address = tuple[str, int]

_remembered: dict[Address, list[Address]] = {}
_lookups: dict[Address, _Lookup] = {}  # the latest one of each name


def resolve(host: Address) -> list[Address]:
    """Return the addresses of a host, or the last known ones if the lookup fails or is slow. Raises ``OSError``."""
    if _is_numeric(host):
        return [host]
    if host not in _remembered:
        return _look_up(host)
    lookup = _running_lookup(host)
    lookup.join(max(lookup.deadline - time.monotonic(), 0))
    return _remembered[host]


def refresh(waits: Mapping[Address, float]) -> None:
    """Look up these names concurrently. Wait for each at most its number of seconds, and at most ``ANSWER_S``."""
    began = time.monotonic()
    for lookup in [_running_lookup(host) for host in waits if not _is_numeric(host)]:
        lookup.join(max(min(lookup.deadline, began + waits[lookup.host]) - time.monotonic(), 0))


def remembered(host: Address) -> list[Address]:
    """Return the last known addresses of a name, without asking the name server."""
    return _remembered.get(host, [])


class _Lookup(threading.Thread):
    """A lookup in the background. An answer after the deadline is still remembered."""

    def __init__(self, host: Address) -> None:
        super().__init__(name="vsync-resolve", daemon=True)
        self.host = host
        self.deadline = time.monotonic() + ANSWER_S

    def run(self) -> None:
        with contextlib.suppress(OSError):
            _look_up(self.host)


def _running_lookup(host: Address) -> _Lookup:
    """Start a lookup unless one is running, so that threads do not pile up behind a silent name server."""
    lookup = _lookups.get(host)
    if lookup is None or not lookup.is_alive():
        lookup = _Lookup(host)
        lookup.start()
        _lookups[host] = lookup
    return lookup


def _look_up(host: Address) -> list[Address]:
    try:
        infos = socket.getaddrinfo(*host, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise socket.gaierror(socket.EAI_NONAME, "that is not a valid host name") from error
    found = _remembered[host] = list(dict.fromkeys((_with_scope(info[4]), host[1]) for info in infos))
    return found


def _with_scope(socket_address: tuple[Any, ...]) -> str:
    """Return the IP address as text. A link-local IPv6 address includes its interface."""
    match socket_address:
        case (ip, _, _, scope) if scope:
            return f"{ip}%{scope}"
    return str(socket_address[0])


def _is_numeric(host: Address) -> bool:
    try:
        ipaddress.ip_address(host[0])
    except ValueError:
        return False
    return True
