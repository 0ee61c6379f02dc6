"""What a command can change on a host. By comparing it, a command tells a playbook whether it did anything."""

from __future__ import annotations

from typing import NamedTuple

from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon


class Footprint(NamedTuple):
    """Omits what other nodes can change while the command runs, such as keys and votes."""

    has_config: bool
    node: tuple[bytes, int, bytes] | None  #: the ids of the cluster, the node and its invitation
    process: int | None
    starts_at_boot: bool


def footprint(place: Place) -> Footprint:
    """Raises ``VsyncError`` if the key store cannot be read."""
    stored, daemon = place.stored(), Daemon(place)
    node = (stored.store.cluster, stored.node, stored.invitation) if stored else None
    return Footprint(place.config.exists(), node, daemon.process, daemon.is_enabled())
