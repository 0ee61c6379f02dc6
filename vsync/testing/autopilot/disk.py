"""The state directory of a simulated host."""

from __future__ import annotations

from dataclasses import dataclass, field

from vsync.keystore.autopilot import Identity
from vsync.keystore.folder import StoredNode
from vsync.management.autopilot.seeker import Pledge
from vsync.node_list import NodeList

__all__ = ["NodeFiles", "SimDisk", "identities"]


@dataclass(eq=False, slots=True)
class NodeFiles:
    """What the core of one node has stored. See ``SimMachine``."""

    record: bytes | None = None
    leases: list[list[int]] = field(default_factory=list)
    keep: int = 0


@dataclass(eq=False, slots=True)
class SimDisk:
    """The product sees the first three fields. The others are the simulator's own record, for the rules."""

    pledge: Pledge = field(default_factory=Pledge)
    stored: StoredNode | None = None
    files: NodeFiles = field(default_factory=NodeFiles)
    has_history: bool = False  #: a process has written or found a node on it, or a cluster has admitted it
    is_copy: bool = False  #: of another disk, and it has not got a node of its own since

    @property
    def identity(self) -> Identity | None:
        """The node that it has."""
        return self.stored and Identity(self.stored.node, self.stored.node_list.added_in(self.stored.node) or 0)

    def copy(self) -> SimDisk:
        """Return the disk of a clone."""
        files = NodeFiles(self.files.record, self.files.leases, self.files.keep)
        return SimDisk(self.pledge, self.stored, files, self.has_history, is_copy=True)


def identities(node_list: NodeList) -> set[Identity]:
    """Return the nodes of a list."""
    return {Identity(*each) for each in zip(node_list.nodes, node_list.added, strict=True)}
