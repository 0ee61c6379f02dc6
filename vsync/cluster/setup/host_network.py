"""Finds what keeps other nodes from this host: its routes, or a second machine with its address.

It asks ``ip``, which also knows the routing rules of a VPN. Without that program it finds nothing.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import json
import socket
import subprocess
from collections.abc import Iterator
from typing import Any

from vsync.cluster.setup.arp import claimants
from vsync.errors import ConfigError
from vsync.monitoring.health.finding import Diagnosis, Level, fresh_facts, is_primary, warning
from vsync.types.node_list import parse_address
from vsync.types.status.node import NodeRow, Status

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
