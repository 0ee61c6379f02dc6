"""Turns seeds into addresses, and finds this host's own address. Lookups may block."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable, Sequence

from vsync.cluster.keystore import ports
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.wishes import Wishes
from vsync.config import addresses
from vsync.errors import ConfigError
from vsync.helpers.url import host_text
from vsync.transport.address import ip_version, is_loopback, may_be_elsewhere, target_of
from vsync.types.node_list import parse_address


def with_ports(seeds: Sequence[str], given: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the seeds and the own addresses with ports. Raises ``ConfigError``."""
    try:
        full = tuple(addresses.with_port(seed, ports.FIRST) for seed in seeds)
    except ConfigError as e:
        raise ConfigError(f"a seed is not valid: {str(e).replace('--address', 'it')}") from None
    return full, tuple(addresses.with_port(text, _usual_port(full)) for text in given)


def resolve(seed: str) -> list[str]:
    """Return all addresses of a seed, those of IPv4 first; none if its name cannot be resolved."""
    host, port = parse_address(seed)
    if ip_version(host):
        return [seed]
    try:
        found = {str(row[4][0]) for row in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
    except (OSError, UnicodeError):
        return []
    # The resolver adds link-local addresses to the host's own name. No node has one.
    usable = {each for each in found if not each.startswith("fe80:")} or found
    return [host_text(each, port) for each in sorted(usable, key=lambda each: (ip_version(each), each))]


def aliases(own: Sequence[str], names: Iterable[Sequence[str]]) -> tuple[str, ...]:
    """Return this host's addresses in the IP version that its node does not use. ``names`` are resolved seeds.

    A further address in the same version is no alias, because a second node of this host might use it.
    """
    ports_used, versions_used = {parse_address(each)[1] for each in own}, set(map(_version, own))
    dual = [address for found in names if len(set(map(_version, found))) > 1 for address in found]
    others = [each for each in dual if _version(each) not in versions_used and parse_address(each)[1] in ports_used]
    return tuple(filter(_is_assigned, others))


def own_addresses(
    wishes: Wishes, listen: Sequence[str], stored: StoredNode | None, seeds: Sequence[str]
) -> tuple[str, ...]:
    """Return where other hosts reach this one now. Raises ``ConfigError``.

    ``seeds`` are resolved, and for a new node the first one to which there is a route decides the IP version.
    """
    if stored is not None:
        own = stored.own.addresses
        # Nothing shows whether a name or a translated address has changed, so such a node needs no lookup.
        is_unchanged = set(wishes.addresses) <= set(own) if wishes.addresses else listen or not _version(own[0])
        if is_unchanged or not may_be_elsewhere(listen, stored.own):
            return own
    if wishes.addresses:
        return wishes.addresses
    port = parse_address(stored.own.addresses[0])[1] if stored else _usual_port(wishes.seeds)
    known = [*seeds, *(stored.node_list.addresses if stored else ())]
    if stored is not None:
        known.sort(key=lambda each: _version(each) != _version(stored.own.addresses[0]))
    known.sort(key=lambda each: is_loopback(parse_address(each)[0]))  # Debian maps the host's own name to one
    source = host_text(addresses.toward(known)[0], port)
    # The others look for this host where the seeds say, and the kernel may prefer a different or temporary address.
    alike = [each for each in seeds if (_version(each), parse_address(each)[1]) == (_version(source), port)]
    named = [each for each in alike if not is_loopback(parse_address(each)[0]) and _is_assigned(each)]
    return (named[0] if named and source not in named else source,)


def _version(address: str) -> int:
    return ip_version(parse_address(address)[0])


def _is_assigned(address: str) -> bool:
    """True if this host has the IP address. It can bind any address if ``ip_nonlocal_bind`` is set.

    IPv4 then refuses to send from it, and IPv6 chooses a different source to reach it.
    """
    with contextlib.suppress(OSError):
        family, target = target_of(address)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET:
                probe.bind((target[0], 0))
            probe.connect(target)
            return bool(probe.getsockname()[0] == target[0])
    return False


def _usual_port(seeds: Sequence[str]) -> int:
    found = {parse_address(seed)[1] for seed in seeds}
    return found.pop() if len(found) == 1 else ports.FIRST
