"""Turns seeds into addresses, and finds this host's own address. Lookups may block."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence

from vsync.config import addresses
from vsync.errors import ConfigError
from vsync.helpers.url import host_text
from vsync.keystore import ports
from vsync.keystore.folder import StoredNode
from vsync.keystore.wishes import Wishes
from vsync.node_list import parse_address
from vsync.transport.address import ip_version, is_loopback, may_be_elsewhere

__all__ = ["own_addresses", "resolve", "with_ports"]


def with_ports(seeds: Sequence[str], given: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the seeds and the own addresses with ports. Raises ``ConfigError``."""
    try:
        full = tuple(addresses.with_port(seed, ports.FIRST) for seed in seeds)
    except ConfigError as e:
        raise ConfigError(f"a seed is not valid: {str(e).replace('--address', 'it')}") from None
    return full, tuple(addresses.with_port(text, _usual_port(full)) for text in given)


def resolve(seed: str) -> list[str]:
    """Return the addresses of a seed; none if its name cannot be resolved.

    A node listens at one address, and a name often has an address of each IP version for the same host. So IPv6
    addresses count only for a name that has no others.
    """
    host, port = parse_address(seed)
    if ip_version(host):
        return [seed]
    try:
        found = {str(row[4][0]) for row in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
    except (OSError, UnicodeError):
        return []
    return [host_text(each, port) for each in sorted({each for each in found if ip_version(each) == 4} or found)]


def own_addresses(
    wishes: Wishes, listen: Sequence[str], stored: StoredNode | None, seeds: Iterable[str]
) -> tuple[str, ...]:
    """Return where other hosts reach this one now. ``seeds`` are resolved. Raises ``ConfigError``."""
    if stored is not None and not may_be_elsewhere(listen, stored.own):
        return stored.own.addresses
    if wishes.addresses:
        is_unchanged = stored is not None and set(wishes.addresses) <= set(stored.own.addresses)
        return stored.own.addresses if stored and is_unchanged else wishes.addresses
    has_name = stored is not None and not ip_version(parse_address(stored.own.addresses[0])[0])
    if stored is not None and (listen or has_name):  # nothing shows whether such an address has changed
        return stored.own.addresses
    # Debian maps the host's own name to a loopback address.
    known = [*seeds, *(stored.node_list.addresses if stored else ())]
    host, _ = addresses.toward(sorted(known, key=lambda address: is_loopback(parse_address(address)[0])))
    return (host_text(host, parse_address(stored.own.addresses[0])[1] if stored else _usual_port(wishes.seeds)),)


def _usual_port(seeds: Sequence[str]) -> int:
    found = {parse_address(seed)[1] for seed in seeds}
    return found.pop() if len(found) == 1 else ports.FIRST
