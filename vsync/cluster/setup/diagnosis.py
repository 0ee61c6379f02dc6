"""What the files and the network of this host tell ``vsync check``: why its daemon does not run, or must not."""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import json
import os
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

import vsync
from vsync.cluster.setup.place import Place
from vsync.config.file import DEFAULT_SOCKET
from vsync.errors import ConfigError, VsyncError
from vsync.helpers.url import parse
from vsync.ipc.portability import has_systemd
from vsync.ipc.socket_channel import url_of
from vsync.monitoring.health.configuration import pending_restart
from vsync.monitoring.health.finding import Diagnosis, Finding, Level, Site, fresh_facts, is_primary, warning
from vsync.monitoring.health.remedies import with_remedy
from vsync.types.node_list import parse_address
from vsync.types.status.node import NodeRow, Status

PATIENCE_S = 8.0  #: at least, for the disk and the other nodes; monitoring systems end a plugin after 10 s
_NOT_AT_BOOT = ("disabled", "masked", "enabled-runtime", "linked", "linked-runtime")

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class LocalHost:
    """The daemon that is checked. ``place`` is ``None`` if its files are unknown or on another host."""

    url: str
    place: Place | None = None
    systemd: bool = False

    @classmethod
    def find(cls, url: str | None, folder: str | None) -> LocalHost:
        """Find the files by ``--dir``, or else by the socket. Raises ``VsyncError``."""
        if folder is not None:
            place = Place.of(folder)
            return cls(str((_in_time(place.configured) or place).socket), place)
        url = url_of(url)
        address = parse(url)
        socket = Path() if address.hosts else Path(address.path)
        systemd = socket == DEFAULT_SOCKET and has_systemd()
        with contextlib.suppress(VsyncError):  # this user is not root, or the path cannot be a --dir
            if systemd:
                return cls(url, Place.of(None), systemd)
            place = Place.of(str(socket.parent))
            has_files = any(path and os.path.exists(path) for path in (place.config, place.log))
            if socket.name == place.socket.name and has_files:
                return cls(url, place)
        return cls(url, None, systemd)

    def site(self, told: Site) -> Site:
        """Return ``told`` with what this host shows about how its daemon is run."""
        if self.systemd:
            return replace(told, systemd=True, directory="")
        if self.place is None:
            return replace(told, systemd=told.systemd and has_systemd())
        is_default = url_of(None).removeprefix("unix://") == self.url.removeprefix("unix://")
        return replace(told, systemd=False, directory=str(self.place.config.parent), needs_url=not is_default)

    def why_not_running(self, timeout: float) -> Finding | None:
        """Return why there is no daemon, if this user can find that out."""
        if (place := self.place) is None:
            return None
        from vsync.cluster.setup.faults import of_stopped_node  # loads TLS, which a healthy node does not need

        found = _in_time(lambda: of_stopped_node(place), timeout)
        return found and with_remedy(found[0], self.site(found[1]))

    def beside_daemon(self, status: Status, timeout: float) -> list[Diagnosis]:
        """Return what the running daemon cannot know, or does not tell every user."""
        looks = (self._file_faults, self._network_faults, self._installation_faults)
        return _in_time(lambda: [found for look in looks for found in look(status)], timeout) or []

    def _installation_faults(self, status: Status) -> list[Diagnosis]:
        """A command that does not find the node's files may be in a container, with an installation of its own."""
        if self.place is None and not self.systemd:
            return []
        found, name = list(pending_restart(status, vsync.__version__)), status["node"]["name"]
        if self.systemd and (state := _unit_file_state()) in _NOT_AT_BOOT:
            cause = f"the service vsyncd is {state} on {name}, so it will not start at the next boot"
            found.append(warning("daemon", "service_disabled", cause, name, how=state))
        return found

    def _network_faults(self, status: Status) -> list[Diagnosis]:
        with contextlib.suppress(OSError):
            return [] if parse(self.url).hosts else list(network_faults(status))
        return []

    def _file_faults(self, status: Status) -> list[Diagnosis]:
        own = [row for row in fresh_facts(status) if row["local"]]
        has_address_trouble = any(map(status.get("transport", {}).get, ("warnings", "lost_addresses")))
        is_well = is_primary(status) and not has_address_trouble and not any(row.get("start_fails") for row in own)
        if (place := self.place) is None or is_well:
            return []
        from vsync.cluster.setup.faults import of_running_node

        try:
            found = of_running_node(place, status)
        except (VsyncError, OSError):  # this user may not read the files
            return []
        return [found] if found else []


def _unit_file_state() -> str:
    """Return what ``systemctl is-enabled`` prints for the service; nothing if there is no such unit."""
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        done = subprocess.run(["systemctl", "is-enabled", "vsyncd"], capture_output=True, text=True, timeout=2)
        return done.stdout.strip()
    return ""


def _in_time(look: Callable[[], _T], timeout: float = 0) -> _T | None:
    """Return the result, or ``None`` if the files cannot be read or their disk hangs."""
    result: Future[_T] = Future()

    def run() -> None:
        try:
            result.set_result(look())
        except Exception as error:  # noqa: BLE001 - the caller's thread raises it
            result.set_exception(error)

    threading.Thread(target=run, name="vsync-check", daemon=True).start()
    try:
        return result.result(max(timeout, PATIENCE_S))
    except (VsyncError, OSError):
        return None


# -- host network ----------------------------------------------------------------------------------------------
# Finds what keeps other nodes from this host: its routes, or a second machine with its address.
#
# It asks ``ip``, which also knows the routing rules of a VPN. Without that program it finds nothing.

#: What ``connect`` says without a route, and for the route types unreachable, prohibit and blackhole.
_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL)


def network_faults(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses. While no node on another host is missed, nothing is examined or sent."""
    if not (missed := _missed_nodes(status)):
        return
    own = next(row for row in status["nodes"] if row["local"])
    me, interfaces = own["name"], _ip("address")
    local = {entry.get("local"): each for each in interfaces for entry in each.get("addr_info", ())}
    hosts = {row["name"]: _hosts(row) for row in missed}
    for link, address in _hosts(own).items():
        peers = {name: each[link] for name, each in hosts.items() if link in each and each[link] not in local}
        if not peers or address not in local or "LOOPBACK" in local[address]["flags"]:
            continue
        interface = local[address]["ifname"]
        for name, peer in peers.items():
            if _lacks_route(peer):
                cause = f"the host of {me} has no usable route to {name} at {peer}"
                yield warning("paths", "route_missing", cause, me, peer=peer, interface=interface)
            elif other := _diversion(peer, interface):
                cause = f"a route on {me} sends the packets for {name} at {peer} to {other} instead of {interface}"
                yield warning("paths", "route_diverted", cause, me, peer=peer, interface=other)
        uses_arp = ":" not in address and local[address].get("link_type") == "ether"
        if uses_arp and (rivals := _rivals(interface, address, interfaces)):
            level = Level.WARNING if is_primary(status) else Level.CRITICAL
            cause = f"another machine ({', '.join(sorted(rivals))}) also has the address {address} of {me}"
            yield Diagnosis(level, "daemon", "address_taken", cause, (me,))


def _missed_nodes(status: Status) -> list[NodeRow]:
    """Return the absent nodes, except those that have said goodbye or are known to hear this one."""
    explained = {row["id"] for row in status.get("absent", ()) if row["cause"] in ("left", "failed")}
    explained |= {row["id"] for row in fresh_facts(status) if status["node"]["id"] in row["hears"]}
    return [row for row in status["nodes"] if not (row["member"] or row["local"] or row["id"] in explained)]


def _hosts(node: NodeRow) -> dict[int, str]:
    """Return the numeric addresses by link. Names are left out, as the name server may be cut off, too."""
    found = {}
    for link, address in enumerate(node["address"].split(", ")):
        with contextlib.suppress(ValueError, ConfigError):
            host = ipaddress.ip_address(parse_address(address)[0])
            if not host.is_link_local:
                found[link] = str(host)
    return found


def _lacks_route(peer: str) -> bool:
    with socket.socket(socket.AF_INET6 if ":" in peer else socket.AF_INET, socket.SOCK_DGRAM) as unused:
        return unused.connect_ex((peer, 9)) in _NO_ROUTE  # this sends nothing


def _diversion(peer: str, interface: str) -> str:
    """Return the interface whose route wins over one of the node's interface. Equal routes are no fault."""
    chosen = next((str(route.get("dev", "")) for route in _ip("route", "get", peer)), "")
    if chosen in ("", interface):
        return ""
    routes = _ip("-6" if ":" in peer else "-4", "route", "show", "match", peer)
    ours, theirs = ({route["dst"] for route in routes if route.get("dev") == each} for each in (interface, chosen))
    return chosen if ours and ours != theirs else ""


def _rivals(interface: str, address: str, interfaces: list[dict[str, Any]]) -> set[str]:
    """This host's other interfaces may answer, too, and so may a router that answers for every address."""
    found = claimants(interface, address) - {each.get("address", "") for each in interfaces}
    if not found:
        return found
    gateways = {route.get("gateway") for route in _ip("route")}
    return found - {row.get("lladdr", "") for row in _ip("neighbour") if row["dst"] in gateways}


def _ip(*words: str) -> list[dict[str, Any]]:
    try:
        return list(json.loads(subprocess.check_output(["ip", "-json", *words], stderr=subprocess.DEVNULL)))
    except (OSError, ValueError, subprocess.CalledProcessError):
        return []


# -- arp -------------------------------------------------------------------------------------------------------
# Asks the local network who else has an IPv4 address of this host, with the ARP probe of RFC 5227.

WAIT_S = 0.3
_ARP, _IPV4, _ETHERNET, _REQUEST = 0x0806, 0x0800, 1, 1
_PACKET = struct.Struct("!HHBBH6s4s6s4s")


def claimants(interface: str, address: str) -> set[str]:
    """Return the hardware addresses that answer. Without ``CAP_NET_RAW`` there are none.

    The probe has no sender address, so it changes no neighbour's cache.
    """
    found, wanted = set(), socket.inet_aton(address)
    with contextlib.suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
        link.bind((interface, _ARP))
        link.settimeout(WAIT_S)
        probe = _PACKET.pack(_ETHERNET, _IPV4, 6, 4, _REQUEST, link.getsockname()[4], bytes(4), bytes(6), wanted)
        link.sendto(probe, (interface, _ARP, 0, 0, b"\xff" * 6))
        end = time.monotonic() + WAIT_S
        while (left := end - time.monotonic()) > 0:
            link.settimeout(left)
            packet = link.recv(_PACKET.size)
            if len(packet) == _PACKET.size:
                hardware, sender = _PACKET.unpack(packet)[5:7]
                if sender == wanted:
                    found.add(hardware.hex(":"))
    return found
