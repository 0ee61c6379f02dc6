"""Chooses the address and the name of a new node. It sends nothing."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import ipaddress
import os
import re
import socket
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from vsync.cluster.keystore import ports
from vsync.errors import ConfigError
from vsync.helpers.url import host_text
from vsync.transport.address import include_ipv4, is_local
from vsync.types.node_list import NAME, parse_address

__all__ = [
    "Choice",
    "check_local",
    "check_ports",
    "checked_name",
    "choose",
    "host_name",
    "is_local",
    "is_loopback",
    "listening",
    "port_in_use",
    "toward",
    "usual_addresses",
    "with_port",
]

_ANYWHERE = ("192.0.2.1", "2001:db8::1")  #: reserved for examples, so only the default route leads there
_SIOCGIFADDR = 0x8915
_BLOCKS = 64  #: of ports, that are tried


class Choice(NamedTuple):
    """``why`` is for people; it is empty if they have chosen."""

    addresses: tuple[str, ...]
    why: str


def choose(
    given: Sequence[str], members: Sequence[str] = (), taken: Collection[str] = (), listen: Sequence[str] = ()
) -> Choice:
    """Return ``given`` with ports, or else an address from which the ``members`` are reached.

    ``taken``: addresses of other nodes, whose ports may be free just now. With ``listen``, which
    ``listening`` returns, the given addresses need not be this host's. Raises ``ConfigError``.
    """
    if listen and given:
        return Choice(tuple(with_port(text, ports.FIRST) for text in given), "")
    if given:
        return Choice(tuple(_with_free_ports(*_parse(text), {*members, *taken}) for text in given), "")
    host, why = toward(members) if members else _of_first_host()
    return Choice((_with_free_ports(host, None, {*members, *taken}),), why)


def listening(listen: Sequence[str], given: Sequence[str]) -> tuple[str, ...]:
    """Return ``--listen`` with ports, by default those of the ``given`` addresses. Raises ``ConfigError``."""
    if listen and len(listen) != len(given):
        raise ConfigError(
            "specify one --address for each --listen: the address at which other hosts reach this host"
        )
    pairs = zip(map(_parse, listen), map(_parse, given), strict=False)
    return tuple(host_text(host, port or outer_port or ports.FIRST) for (host, port), (_, outer_port) in pairs)


def check_ports(address: str) -> None:
    """Raise ``ConfigError`` unless a daemon could listen at this address and the following ports."""
    host, port = parse_address(address)
    last = port + ports.COUNT - 1
    _check_room(port)
    if error := _obstacle(host, range(port, last + 1)):
        raise ConfigError(
            f"ports {port} to {last} of {host} cannot be used: {error.strerror}; choose different ports"
        )


def with_port(text: str, default: int) -> str:
    """Return ``HOST[:PORT]`` as an address that a node may have, on any host. Raises ``ConfigError``."""
    host, port = _parse(text)
    _check_form(host)
    _check_room(port or default)
    return host_text(host, port or default)


def check_local(address: str) -> None:
    """Raise ``ConfigError`` unless this host has the address. Its ports may be in use."""
    _check_host(parse_address(address)[0])


def is_loopback(address: str) -> bool:
    """True if the address, or its name on this host, leads to the loopback interface."""
    try:
        found = socket.getaddrinfo(*parse_address(address), type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return False
    return ipaddress.ip_address(found[0][4][0]).is_loopback


def usual_addresses() -> list[str]:
    """Return where a former node of this host would have listened without ``--address``."""
    return [host_text(host, ports.FIRST) for _, host in _interfaces()]


def port_in_use(address: str, count: int) -> int | None:
    """Return the first of ``count`` ports from this address on that another program has."""
    host, first = parse_address(address)
    errors = ((port, _obstacle(host, [port])) for port in range(first, min(first + count, 65536)))
    return next((port for port, error in errors if error and error.errno == errno.EADDRINUSE), None)


def host_name() -> str:
    """Return the name of this host, as a node may have it."""
    return re.sub(r"[^A-Za-z0-9_-]+", "-", os.uname().nodename.partition(".")[0]).strip("_-")[:63] or "node"


def checked_name(name: str, option: str) -> str:
    """Raises ``ConfigError``."""
    if not NAME.fullmatch(name):
        raise ConfigError(f"{name!r} is not a valid name; {option} accepts up to 63 letters, digits and . _ -")
    return name


def _parse(text: str) -> tuple[str, int | None]:
    """The port may be missing, and then the brackets of an IPv6 address, too."""
    with contextlib.suppress(ValueError):
        return str(ipaddress.IPv6Address(text.removeprefix("[").removesuffix("]"))), None
    if re.fullmatch(r"[\w.-]+", text, re.ASCII):
        return text, None
    return parse_address(text)


def _of_first_host() -> tuple[str, str]:
    if (host := _source(_ANYWHERE[0])) is not None:
        return host, "the address of its default route"
    if (found := next(_interfaces(), None)) is not None:
        return found[1], f"the address of {found[0]}"
    if (host := _source(_ANYWHERE[1])) is not None:
        return host, "the address of its default route"
    return "127.0.0.1", "it has no network, so only nodes on this host can join"


def toward(members: Sequence[str]) -> tuple[str, str]:
    """Return the own IP address that leads to the first reachable member, and why. Raises ``ConfigError``."""
    for member in members:
        if (host := _source(parse_address(member)[0])) is not None:
            return host, f"the address from which it reaches {member}"
    raise ConfigError(f"this host has no route to {', '.join(members)}; connect it to the network of the cluster")


def _source(destination: str) -> str | None:
    """Return the own address that the kernel would use."""
    with contextlib.suppress(OSError, ValueError):
        family, kind, _, _, where = socket.getaddrinfo(destination, ports.FIRST, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(where)
            host = str(probe.getsockname()[0])
            return None if host.startswith("fe80:") else host
    return None


def _interfaces() -> Iterator[tuple[str, str]]:
    """Yield name and IPv4 address of each that leads to other hosts."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with contextlib.suppress(OSError):
                host = socket.inet_ntoa(fcntl.ioctl(probe, _SIOCGIFADDR, os.fsencode(name).ljust(40, b"\0"))[20:24])
                if not host.startswith("127."):
                    yield name, host


def _with_free_ports(host: str, port: int | None, taken: Collection[str]) -> str:
    _check_host(host)
    if port is not None:
        check_ports(host_text(host, port))
        return host_text(host, port)
    for first in range(ports.FIRST, ports.FIRST + _BLOCKS * ports.COUNT, ports.COUNT):
        if host_text(host, first) not in taken and not _obstacle(host, range(first, first + ports.COUNT)):
            return host_text(host, first)
    raise ConfigError(f"{host} has no free range of ports from {ports.FIRST} upward; specify --address HOST:PORT")


def _check_room(port: int) -> None:
    if port + ports.COUNT - 1 > 65535:
        raise ConfigError(f"a node needs {ports.COUNT} consecutive ports; choose a port below {port}")


def _check_form(host: str) -> None:
    with contextlib.suppress(ValueError, OSError):  # it is a name
        if ":" not in host and socket.inet_ntoa(socket.inet_aton(host)) != host:
            host = "0.0.0.0"
    try:
        unfit = (found := ipaddress.ip_address(host)).is_unspecified or found.is_multicast
    except ValueError:
        unfit = False
    if unfit:
        raise ConfigError(
            "--address must be a full address at which other hosts can reach this host, such as 10.0.0.1"
        )


def _check_host(host: str) -> None:
    _check_form(host)
    if (error := _obstacle(host, [0])) is not None:
        why = "is not an address of this host" if error.errno == errno.EADDRNOTAVAIL else "cannot be resolved"
        raise ConfigError(
            f"{host} {why}; run ip address to list the choices for --address; behind NAT, also specify the host's "
            "local address: with --listen for init, join and restore, or as listen under [node]"
        )


def _obstacle(host: str, numbers: Collection[int]) -> OSError | None:
    """Return why a daemon could not open these ports."""
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            for number in numbers:
                family, _, _, _, where = socket.getaddrinfo(host, number, type=kind)[0]
                with socket.socket(family, kind) as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                    include_ipv4(probe)
                    probe.bind(where)
    except (OSError, UnicodeError) as e:
        return e if isinstance(e, OSError) else OSError(errno.EINVAL, "invalid host name")
    return None
