"""Names of nodes for people. The lock manager knows only their ids. ``dlm run`` uses this, so it needs no click."""

from __future__ import annotations

from collections.abc import Mapping

from dlm.types.names import NO_NAMES
from vsync.errors import VsyncError
from vsync.ipc.channel import Channel

PATIENCE_S = 2.0


def node_names(channel: Channel) -> Mapping[int, str]:
    """Return the names of the nodes by their ids. None if the daemon does not tell them: then ids are printed."""
    try:
        return {row["id"]: row["name"] for row in channel.call("node", "members", {}, PATIENCE_S)}
    except (VsyncError, TimeoutError):
        return NO_NAMES
