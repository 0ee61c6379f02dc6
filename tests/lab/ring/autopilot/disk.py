"""The state directory of a simulated host."""

from __future__ import annotations

from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from vsync.cluster.keystore.autopilot import Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.management.autopilot.seeker import Pledge
from vsync.cluster.seeds.disk import Disk
from vsync.ring.state_record import StateRecord
from vsync.store.copies import Copy
from vsync.types.node_list import NodeList

if TYPE_CHECKING:
    from tests.lab.ring.autopilot.host import Host


class StatedCase(Exception):
    """What the guarantees leave to the operator has happened, so nothing more can be judged."""


@dataclass(eq=False, slots=True)
class NodeFiles:
    """What one node has stored. See ``SimMachine``."""

    record: bytes | None = None
    leases: list[list[int]] = field(default_factory=list)
    keep: int = 0
    drafts: dict[bytes, KeyStore] = field(default_factory=dict)  #: of the management, by digest
    copies: dict[str, Copy] = field(default_factory=dict)  #: of the stores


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
        files = NodeFiles(self.files.record, self.files.leases, self.files.keep, dict(self.files.drafts))
        files.copies = deepcopy(self.files.copies)
        return SimDisk(self.pledge, self.stored, files, self.has_history, is_copy=True)


class HostDisk(Disk):
    """The disk as the search uses it. The process may crash at each step, and the rules judge each write."""

    def __init__(self, host: Host) -> None:
        self._host, self._disk, self._world = host, host.disk, host.world

    def locked(self, name: str = "lock") -> Any:
        return nullcontext()

    def read_pledge(self) -> Pledge:
        return self._disk.pledge

    def read_node(self) -> StoredNode | None:
        return self._disk.stored

    def write_pledge(self, pledge: Pledge) -> None:
        host, disk = self._host, self._disk
        host.may_crash("before a pledge")
        self._world.rules.pledges(disk, pledge, host.deciding_round)
        if pledge.founding != disk.pledge.founding and not pledge.former:
            self._world.note(host, "commits" if pledge.founding else "withdraws")
        disk.pledge = pledge
        host.may_crash("after a pledge")

    def write_node(self, stored: StoredNode, is_founder: bool) -> None:
        host, disk, world = self._host, self._disk, self._world
        host.may_crash("before a node")
        disk.stored = None
        host.may_crash("inside a node")
        disk.files = NodeFiles()
        if is_founder and (settings := stored.node_list.settings):
            disk.files = NodeFiles(None, [[settings.timing.lease, 0]], settings.timing.keep)
        host.may_crash("inside a node")
        if is_founder:
            world.rules.founds(disk, stored, host.deciding_round, world.plan.expect, host.was_called_in_time)
        disk.stored, disk.is_copy = stored, False
        world.ring_of(stored)
        world.note(host, "becomes a founder" if is_founder else "joins")
        host.may_crash("after a node")

    def move_node(self, stored: StoredNode, addresses: tuple[str, ...]) -> StoredNode:
        disk, world = self._disk, self._world
        world.rules.moves(self._host.deciding_round, world.plan.expect)
        if any(host.disk.is_copy for host in world.hosts.values()):
            raise StatedCase("a clone of the only node has only itself as a seed")
        moves = {stored.node: addresses}
        world.ring_of(stored).checkers.quorum.addresses_are_rewritten = True
        if disk.files.record is not None:
            disk.files.record = StateRecord.decode(disk.files.record).moved(moves).encode()
        self._host.may_crash("inside a move")
        disk.stored = stored._replace(node_list=stored.node_list.moved(moves))
        world.note(self._host, "moves the only node")
        return disk.stored

    def note_waiting(self, why: str) -> None:
        if why:
            self._host.waits(why)


class NodeFolder(Folder):
    """The disk as the management uses it. ``stores`` gets every draft, for the rules."""

    def __init__(self, disk: SimDisk, stores: dict[bytes, KeyStore]) -> None:
        self._disk, self._stores = disk, stores

    def read(self) -> StoredNode | None:
        return self._disk.stored

    def write(self, stored: StoredNode) -> None:
        self._disk.stored = stored

    def drafts(self) -> list[KeyStore]:
        return list(self._disk.files.drafts.values())

    def add_draft(self, draft: KeyStore) -> None:
        self._disk.files.drafts[draft.digest] = self._stores[draft.digest] = draft

    def drop_draft(self, draft: KeyStore) -> None:
        self._disk.files.drafts.pop(draft.digest, None)


def identities(node_list: NodeList) -> set[Identity]:
    """Return the nodes of a list."""
    return {Identity(*each) for each in zip(node_list.nodes, node_list.added, strict=True)}
