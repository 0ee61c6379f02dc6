"""``vsync init``: the first node of a managed cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from vsync.client.client import connect
from vsync.errors import ConfigError
from vsync.keystore.folder import REJOIN, StoredNode
from vsync.management.adoption import first_store
from vsync.node_list import NodeList, Peer, parse_address
from vsync.settings import INIT_SETTINGS
from vsync.setup import addresses, readiness
from vsync.setup.former import check_unchanged, node_of_file
from vsync.setup.place import Place
from vsync.setup.service import Daemon
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.key_change import Keys

__all__ = ["Wishes", "init"]

NODES = 3  #: the smallest cluster that goes on when one fails
VALID_S = 3600
_CALL_S = 60.0


class Wishes(NamedTuple):
    """What the user has chosen; empty where not."""

    cluster: str
    name: str
    addresses: Sequence[str]
    transport: str


def init(
    place: Place, wishes: Wishes, seconds: float, tell: Callable[[str], None]
) -> tuple[Mapping[str, Any], list[dict[str, Any]]]:
    """Return the status of the ready node, and an invitation for each missing host. Raises ``VsyncError``."""
    stored = place.stored()
    if stored is None:
        _check_new(place)
        stored = _first_node(wishes, tell)
        Daemon(place).stop()
        place.write_state(stored)
    elif stored.invitation and not place.config.exists():
        raise ConfigError(f"this host has begun to join cluster {stored.cluster}; finish that with vsync join")
    else:
        check_unchanged(stored.own, wishes.name, wishes.addresses)
        if wishes.cluster not in ("", stored.cluster):
            raise ConfigError(f"this host is a node of cluster {stored.cluster}; leave out --cluster")
    if not place.config.exists():
        place.write_config(stored.cluster, {"transport": wishes.transport})
    daemon = Daemon(place)
    daemon.start()
    daemon.wait(readiness.for_a_primary_view, seconds)
    with connect(place.socket, "vsync") as client:
        client.channel.call("node", "adopt", {"anew": False}, _CALL_S)
        request = {"seconds": VALID_S, "replaces": None, "votes": 1, "up_to": NODES}
        invitations = client.channel.call("node", "invite", request, _CALL_S)["invitations"]
    return daemon.wait(readiness.for_work, seconds), invitations


def _check_new(place: Place) -> None:
    if not place.config.exists():
        return
    if node_of_file(place) is not None:
        raise ConfigError(f"{place.config} has a cluster already; vsync adopt lets that one manage itself")
    raise ConfigError(
        f"this host was a node, and has lost {place.state_dir}; {REJOIN.format(node='NODE')}, "
        f"or remove {place.config} to begin another cluster, "
        "once all old nodes have been off for a lease and the keep time"
    )


def _first_node(wishes: Wishes, tell: Callable[[str], None]) -> StoredNode:
    cluster = addresses.checked_name(wishes.cluster or "vsync", "--cluster")
    name = addresses.checked_name(wishes.name or addresses.host_name(), "--name")
    choice = addresses.choose(wishes.addresses)
    if choice.why:
        tell(f"This host takes {parse_address(choice.addresses[0])[0]}: {choice.why}. --address names another.")
    node_list = NodeList.of_file([Peer(1, name, choice.addresses, 1)])
    node_list = replace(node_list, settings=INIT_SETTINGS, files=INIT_SETTINGS)
    return StoredNode(cluster, 1, node_list, b"", first_store(Keys(ClusterKey.generate())))
