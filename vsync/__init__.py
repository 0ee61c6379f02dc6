"""Virtual synchrony: a Totem token ring, membership views, and ordered process groups.

::

    import vsync

    with vsync.connect() as node:
        for view in node.views():
            print(view.id, [m.name for m in view.members], view.primary)

``connect`` speaks to the local ``vsyncd``; ``Node`` runs a node inside this process.
"""

from __future__ import annotations

from os import getpid as _getpid

if _getpid() == 1:  # before all other imports, during which a signal would be lost
    from vsync.helpers.first_process import obey_sigterm as _obey_sigterm

    _obey_sigterm()

from typing import TYPE_CHECKING, Any

from vsync.errors import (
    Backpressure,
    ConfigError,
    Diverged,
    ForkedProcess,
    MessageTooLarge,
    NotConnected,
    NotMember,
    NotSafe,
    OutdatedMember,
    RequestFailed,
    ResultLost,
    SnapshotError,
    StateDirectoryError,
    StateLost,
    TransportError,
    VsyncError,
)
from vsync.helpers.late_import import late_import as _late_import

if TYPE_CHECKING:
    from vsync.client.aio import AsyncClient, AsyncGroup, AsyncGroupWatch
    from vsync.client.client import Client
    from vsync.client.connect import connect
    from vsync.client.events import ClusterView, Message, NodeLife, Part, Process, View
    from vsync.client.group import Group
    from vsync.client.watch import GroupWatch
    from vsync.replicas.admin import delete_state
    from vsync.replicas.aio import AsyncReplica
    from vsync.replicas.async_dictionary import AsyncReplicatedDict
    from vsync.replicas.dictionary import ReplicatedDict
    from vsync.replicas.replay import is_replay
    from vsync.replicas.replica import Replica
    from vsync.replicas.values import MISSING
    from vsync.replicas.watches import AsyncDictWatch, DictWatch
    from vsync.runtime.node import Node
    from vsync.transport.cluster_key import ClusterKey, load_key
    from vsync.transport.config import TransportConfig
    from vsync.types.views import ClusterConfig, Peer, Timing

__version__ = "0.8.0.dev0"

__all__ = [
    "MISSING", "AsyncClient", "AsyncDictWatch", "AsyncGroup", "AsyncGroupWatch", "AsyncReplica",
    "AsyncReplicatedDict", "Backpressure", "Client", "ClusterConfig", "ClusterKey", "ClusterView", "ConfigError",
    "DictWatch", "Diverged", "ForkedProcess", "Group", "GroupWatch", "Message", "MessageTooLarge", "Node",
    "NodeLife", "NotConnected", "NotMember", "NotSafe", "OutdatedMember", "Part", "Peer", "Process", "Replica",
    "ReplicatedDict", "RequestFailed", "ResultLost", "SnapshotError", "StateDirectoryError", "StateLost", "Timing",
    "TransportConfig", "TransportError", "View", "VsyncError", "connect", "delete_state", "is_replay", "load_key",
]  # fmt: skip

_HOME = {
    "AsyncClient": "vsync.client.aio",
    "AsyncDictWatch": "vsync.replicas.watches",
    "AsyncGroup": "vsync.client.aio",
    "AsyncGroupWatch": "vsync.client.aio",
    "AsyncReplica": "vsync.replicas.aio",
    "AsyncReplicatedDict": "vsync.replicas.async_dictionary",
    "Client": "vsync.client.client",
    "ClusterConfig": "vsync.types.views",
    "ClusterKey": "vsync.transport.cluster_key",
    "ClusterView": "vsync.client.events",
    "DictWatch": "vsync.replicas.watches",
    "Group": "vsync.client.group",
    "GroupWatch": "vsync.client.watch",
    "MISSING": "vsync.replicas.values",
    "Message": "vsync.client.events",
    "Node": "vsync.runtime.node",
    "NodeLife": "vsync.client.events",
    "Part": "vsync.client.events",
    "Peer": "vsync.types.views",
    "Process": "vsync.client.events",
    "Replica": "vsync.replicas.replica",
    "ReplicatedDict": "vsync.replicas.dictionary",
    "Timing": "vsync.types.timing",
    "TransportConfig": "vsync.transport.config",
    "View": "vsync.client.events",
    "connect": "vsync.client.connect",
    "delete_state": "vsync.replicas.admin",
    "is_replay": "vsync.replicas.replay",
    "load_key": "vsync.transport.cluster_key",
}


def __getattr__(name: str) -> Any:
    """Load on first use: a client needs no ZeroMQ, and the pure parts are imported without any I/O."""
    if name in _HOME:
        return getattr(_late_import(_HOME[name]), name)
    raise AttributeError(f"module 'vsync' has no attribute {name!r}")
