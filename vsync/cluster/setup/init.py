"""``vsync init``: the first node of a managed cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from vsync.client.client import connect
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.lifecycle import Action, Command, HostState, decide
from vsync.cluster.management.adoption import first_store
from vsync.cluster.setup import readiness
from vsync.cluster.setup.callers import first_call
from vsync.cluster.setup.host_survey import Host, survey
from vsync.cluster.setup.own_identity import check_unchanged, own_listen
from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon
from vsync.config import addresses
from vsync.errors import ConfigError
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.key_change import Keys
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
