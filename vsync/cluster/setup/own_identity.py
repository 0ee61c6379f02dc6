"""Which node this host is already."""

from __future__ import annotations

from collections.abc import Sequence

from vsync.cluster.setup.place import Place
from vsync.config.addresses import listening
from vsync.config.file import listed_node, listen_addresses
from vsync.errors import ConfigError
from vsync.types.node_list import Peer, parse_address


def node_of_file(place: Place) -> tuple[str, Peer] | None:
    """Return cluster and node of a configuration that lists the nodes. Raises ``ConfigError``."""
    return listed_node(str(place.config)) if place.config.exists() else None


def own_listen(place: Place, listen: Sequence[str], addresses: Sequence[str]) -> tuple[str, ...]:
    """Return ``[node] listen`` of the file, or else of the options. Raises ``ConfigError`` if they disagree."""
    wanted = listening(listen, addresses)
    in_file = listen_addresses(str(place.config)) if place.config.exists() else wanted
    if wanted not in ((), in_file):
        raise ConfigError(f"{place.config} already exists; set listen under [node] in that file, and omit --listen")
    return in_file


def check_unchanged(own: Peer, name: str, addresses: Sequence[str], option: str = "") -> None:
    """Raise ``ConfigError`` if the options ask for another node than this one."""
    spellings = {text for each in own.addresses for text in (each, each.rpartition(":")[0], parse_address(each)[0])}
    if name not in ("", own.name) or not set(addresses) <= spellings:
        raise ConfigError(
            f"this host is already node {own.name} at {', '.join(own.addresses)}; omit --name and --address, or "
            f"change them with vsync nodes set {own.name} --name NAME and vsync move --address ADDRESS{option}"
        )
