"""Lets a cluster of real daemons serve remote clients."""

from __future__ import annotations

from pathlib import Path

from vsync.ipc.remote.key_changes import add_key
from vsync.testing.local_cluster import LocalCluster, free_ports

USER = 54_321


class RemoteAccess:
    """Adds ``[remote]`` to the files of a cluster that has not started, and makes a first client key."""

    def __init__(self, cluster: LocalCluster, timeout_ms: int = 4000) -> None:
        self.key_list = cluster.folder / "clients.keys"
        self.key = self.new_key("test")
        self.ports = dict(zip(cluster.names, free_ports(len(cluster.nodes)), strict=True))
        self._addresses = {n.name: f"{n.address.rpartition(':')[0]}:{self.ports[n.name]}" for n in cluster.nodes}
        for node in cluster.nodes:
            table = f'\n[remote]\nlisten = "{self._addresses[node.name]}"\ntimeout_ms = {timeout_ms}\n'
            node.config.write_text(node.config.read_text() + table)

    def new_key(self, name: str, uid: int = USER) -> Path:
        """Make a client key, and return its file."""
        path = self.key_list.with_name(f"{name}.key")
        add_key(self.key_list, name, uid, uid, path)
        return path

    def url(self, *nodes: str, key: Path | None = None) -> str:
        """Return the address of these nodes, for a client that tries them in this order."""
        order = "&order=listed" if len(nodes) > 1 else ""
        return f"vsync://{','.join(self._addresses[name] for name in nodes)}?key={key or self.key}{order}"
