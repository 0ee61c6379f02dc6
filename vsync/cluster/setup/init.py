"""``vsync init``: the first node of a managed cluster."""

from __future__ import annotations

import contextlib
import selectors
import socket
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from vsync.client.client import connect
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.lifecycle import Action, Command, HostState, decide
from vsync.cluster.management.adoption import first_store
from vsync.cluster.setup import readiness
from vsync.cluster.setup.host_survey import Host, check_unchanged, own_listen, survey
from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon
from vsync.config import addresses
from vsync.errors import ConfigError
from vsync.transport.address import include_ipv4
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.transport.refused_peers import USES_ZMQ
from vsync.transport.udp_encryption import ENCRYPTED, PLAIN
from vsync.types.node_list import NodeList, Peer, parse_address
from vsync.types.presets import Preset
from vsync.types.settings import Settings

NODES = 3  #: the smallest cluster that goes on when one fails
VALID_S = 3600
_CALL_S = 60.0


class Wishes(NamedTuple):
    """What the user has chosen; empty where not."""

    cluster: str
    name: str
    addresses: Sequence[str]
    transport: str
    force: bool = False  #: create a cluster although this host may belong to another
    listen: Sequence[str] = ()  #: where the node listens if its addresses are translated
    timers: Preset | None = None


def init(
    place: Place, wishes: Wishes, seconds: float, tell: Callable[[str], None]
) -> tuple[Mapping[str, Any], list[dict[str, Any]]]:
    """Return the status of the ready node, and an invitation for each missing host. Raises ``VsyncError``."""
    host = survey(place)
    if host.stored is not None and wishes.cluster not in ("", host.stored.cluster):
        host = replace(host, state=HostState.FOREIGN)
    wishes = wishes._replace(listen=own_listen(place, wishes.listen, wishes.addresses))
    if host.decide(Command.INIT) is Action.CREATE:
        if not wishes.force:
            _check_no_past(place)
        Daemon(place).stop()
        stored = _first_node(wishes, tell)
        check_nobody_calls(Command.INIT, host, stored.own, wishes)
        place.write_state(stored)
    else:
        assert host.stored is not None
        stored = host.stored
        check_unchanged(stored.own, wishes.name, wishes.addresses, place.option)
    if not place.config.exists():
        place.write_config(stored.cluster, {"transport": wishes.transport}, wishes.listen)
    daemon = Daemon(place)
    daemon.start()
    transport = daemon.wait(readiness.for_a_primary_view, seconds)["transport"]["name"]
    if wishes.transport not in ("", transport):
        tell(f"--transport is ignored: the cluster already exists and uses {transport}.")
    with connect(place.socket, "vsync") as client:
        settings = client.settings()["settings"]
        if wishes.timers and wishes.timers.changes(settings):
            command = f"vsync config set --timers {wishes.timers.name}"
            tell(f"--timers is ignored: the cluster already exists. To change its timers, run {command}.")
        client.channel.call("node", "adopt", {"anew": False}, _CALL_S)
        request = {"seconds": VALID_S, "replaces": None, "votes": 1, "up_to": NODES}
        invitations = client.channel.call("node", "invite", request, _CALL_S)["invitations"]
    return daemon.wait(readiness.for_work, seconds), invitations


def check_nobody_calls(command: Command, host: Host, own: Peer, wishes: Wishes) -> None:
    """Raise ``ConfigError`` if members of a cluster expect a node where ``own`` is about to create another."""
    if wishes.force:
        return
    others = () if wishes.addresses else addresses.usual_addresses()
    if call := first_call([*(wishes.listen or own.addresses), *others]):
        decide(command, HostState.REBUILT, host.names._replace(caller=call.caller, address=call.address))


def _check_no_past(place: Place) -> None:
    """No member calls a node that has left, so only its files show that there is a cluster."""
    if place.has_former_config:
        raise ConfigError(
            f"{place.former_config} shows that this host has left a cluster, and a second cluster could grant the "
            "same locks; to rejoin, run vsync invite on a member, then run the printed command on this host; "
            f"to create a new cluster anyway, run vsync init --force{place.option}"
        )


def _first_node(wishes: Wishes, tell: Callable[[str], None]) -> StoredNode:
    cluster = addresses.checked_name(wishes.cluster or "vsync", "--cluster")
    name = addresses.checked_name(wishes.name or addresses.host_name(), "--name")
    choice = addresses.choose(wishes.addresses, listen=wishes.listen)
    for address in wishes.listen:
        addresses.check_ports(address)
    if choice.why:
        tell(f"This host uses {parse_address(choice.addresses[0])[0]}: {choice.why}. Override with --address.")
    node_list = NodeList.of_file([Peer(1, name, choice.addresses, 1)])
    settings = Settings().changed(wishes.timers.changes(Settings().by_key()) if wishes.timers else {})
    node_list = replace(node_list, settings=settings, files=settings)
    return StoredNode(cluster, 1, node_list, b"", first_store(Keys(ClusterKey.generate())))


# -- callers ---------------------------------------------------------------------------------------------------
# Listens for members of an existing cluster that still expect a node on this host. It sends nothing.

#: Members call several times a second. The longest gaps are 1.7 s after a TCP connect that timed out, and 2 s
#: between two pings of an idle link.
LISTEN_S = 2.5
_ZMQ_SIGNATURE_BYTES = 10


class Call(NamedTuple):
    """A node on the host ``caller`` has called at the own ``address``."""

    caller: str
    address: str


def first_call(addresses: Iterable[str], seconds: float = LISTEN_S) -> Call | None:
    """Return the first call with either transport. Port scans and health checks do not count."""
    with contextlib.ExitStack() as opened, selectors.DefaultSelector() as selector:
        for address in dict.fromkeys(addresses):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with contextlib.suppress(OSError):  # the port belongs to another node of this host
                    selector.register(_listen(address, kind, opened), selectors.EVENT_READ, Call("", address))
        end = time.monotonic() + seconds
        while (remaining := end - time.monotonic()) > 0:
            for key, _ in selector.select(remaining):
                with contextlib.suppress(OSError):
                    if call := _read(key, selector, opened):
                        return call
    return None


def _listen(address: str, kind: socket.SocketKind, opened: contextlib.ExitStack) -> socket.socket:
    family, _, _, _, where = socket.getaddrinfo(*parse_address(address), type=kind)[0]
    port = opened.enter_context(socket.socket(family, kind))
    port.setblocking(False)
    port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
    include_ipv4(port)
    port.bind(where)
    if kind == socket.SOCK_STREAM:
        port.listen()
    return port


def _read(
    key: selectors.SelectorKey, selector: selectors.BaseSelector, opened: contextlib.ExitStack
) -> Call | None:
    port, call = key.fileobj, Call(*key.data)
    assert isinstance(port, socket.socket)
    if port.type == socket.SOCK_DGRAM:
        magic, source = port.recvfrom(2)
        return call._replace(caller=source[0]) if magic in (ENCRYPTED, PLAIN, USES_ZMQ) else None
    if not call.caller:
        connection, source = port.accept()
        selector.register(opened.enter_context(connection), selectors.EVENT_READ, call._replace(caller=source[0]))
        return None
    selector.unregister(port)
    with port:
        signature = port.recv(_ZMQ_SIGNATURE_BYTES)
    return call if signature[:1] == b"\xff" and signature[9:] == b"\x7f" else None
