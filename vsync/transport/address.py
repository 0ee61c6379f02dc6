"""Addresses of nodes: their forms, and which of them stay on this machine."""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import re
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from vsync.errors import ConfigError
from vsync.types.node_list import parse_address
from vsync.types.views import Peer

Target = tuple[socket.AddressFamily, tuple[Any, ...]]  #: what ``socket.connect`` wants
#: ``HostNames.resolve``; or ``iter``, which leaves the names to lookups that have no time limit.
Resolve = Callable[[Iterable[str]], Iterable[str]]


def is_loopback(host: str) -> bool:
    """True if ``host`` is certain to stay on this machine."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def ip_version(host: str) -> int:
    """Return 4 or 6 for an IP address, and 0 for a name."""
    try:
        return ipaddress.ip_address(host).version
    except ValueError:
        return 0


def doubt_about(address: str) -> str:
    """Return why a node's address is hardly what its writer has meant, if that is so.

    That is no reason to refuse it: ``10.0.0.001`` works, and so does ``0.0.0.0`` among nodes on one machine.
    """
    host, _ = parse_address(address)
    number = ipaddress.ip_address(host) if ip_version(host) else None
    if host == "*" or (number is not None and number.is_unspecified):
        return f"address {address} is a wildcard that other hosts cannot connect to: it belongs in [node] listen"
    if number is not None and (number.is_multicast or host == "255.255.255.255"):
        return f"address {address} is a multicast or broadcast address: write the node's own IP address"
    if not re.fullmatch(r"(?:0x[0-9a-f]++|[0-9./])++", host.lower()) or number is not None:
        return ""
    remedy = "write four numbers from 0 to 255, without leading zeros"
    try:
        return f"address {address} is read as {socket.inet_ntoa(socket.inet_aton(host))}: {remedy}"
    except OSError:
        return f"address {address} is not a valid IP address: {remedy}"


def join_address(host: str, port: int) -> str:
    """The inverse of ``parse_address``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def target_of(address: str) -> Target:
    """Return an address with an IP address as sockets want it. Nothing is looked up. Raises ``OSError``."""
    host, port = parse_address(address)
    family, _, _, _, target = socket.getaddrinfo(host.encode(), port, flags=socket.AI_NUMERICHOST)[0]
    return family, target


def include_ipv4(sock: socket.socket) -> None:
    """Call it before ``bind``, so that ``[::]`` means all addresses even if ``net.ipv6.bindv6only`` is set."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)


def is_local(address: str) -> bool:
    """True if a node of this host could have this address. A name is looked up, which may block."""
    try:
        found = socket.getaddrinfo(parse_address(address)[0], 0, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return False
    for family, kind, _, _, where in found:
        with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
            probe.bind(where)
            return True
    return False


def may_be_elsewhere(listen: Sequence[str], own: Peer, resolve: Resolve = iter) -> bool:
    """True unless this host has one of the node's addresses. Every host can listen at a wildcard."""
    particular = [address for address in listen if parse_address(address)[0] not in ("0.0.0.0", "::", "*")]
    return not any(map(is_local, resolve((*particular, *own.addresses))))


def is_lost(address: str) -> bool:
    """True if ``address`` has an IP address, and no interface of this host has it."""
    try:
        family, (host, _, *more) = target_of(address)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0, *more))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def not_bound(address: str, error: Any, command: str) -> OSError:
    """Return the exception for an own address that cannot be bound, with the remedy. ``error``: of the system or of
    libzmq. ``command`` lists who listens.
    """
    if error.errno == errno.EADDRINUSE:
        remedy = (
            f"is already in use; stop the process that is using this port ({command}) or change the node's address"
        )
    else:
        remedy = f"cannot be bound ({error.strerror}); assign it to this host, or change the node's address"
    return OSError(error.errno, f"the node's own address {address} {remedy}")


def check_loopback(peers: Iterable[Peer]) -> None:
    """Raise ``ConfigError`` if an address can be reached from outside.

    Without a key frames are not authenticated: whoever reaches the port could send frames in the name of a member.
    """
    for peer in peers:
        for address in peer.addresses:
            if not is_loopback(parse_address(address)[0]):
                raise ConfigError(
                    f"node {peer.name!r}: address {address} is not a loopback address; without a key only "
                    "loopback addresses are accepted, because frames are not authenticated: make a key with "
                    "vsync keygen and set [cluster] key"
                )
