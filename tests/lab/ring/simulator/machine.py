"""The faulty hardware of a simulated host: a clock that drifts or stops, and a disk that is slow, full or lost."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from vsync.ring.state_record import StateRecord
from vsync.testing.virtual_node import VirtualNode
from vsync.types import ClusterConfig

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster


class SimMachine(VirtualNode):
    """The clock and the disk of node ``id``."""

    def __init__(self, cluster: SimCluster, config: ClusterConfig, declared_new: bool, rng: Random) -> None:
        ppm = cluster.options.drift_ppm
        rate = 1_000_000 + rng.randint(-ppm, ppm)
        super().__init__(cluster.scheduler, config, declared_new, rng.randrange(1, 3_600) * 1_000_000, rate)
        self.cluster = cluster
        self.synced_replicas: bytes | None = None  #: what may be left of ``replicas`` after a power failure
        self.is_disk_full = False  #: a service's file cannot be saved
        self.write_time = 0  #: µs that the disk takes to write a record
        self.writes_end_by: int | None = None  #: the true time at which a slow disk recovers
        self.written_at = 0  #: the true time at which the last write completes
        self._frozen_at: int | None = None  # the true time at which the clock stopped

    # -- clocks -----------------------------------------------------------------------------

    def clock(self, true: int | None = None) -> int:
        """This host's boot-time clock in µs, at true time ``true`` (default: now)."""
        return super().clock(self._frozen_at if true is None else true)

    def freeze_clock(self) -> None:
        """Stop the boot-time clock, as the suspension of a virtual machine does."""
        if self._frozen_at is None:
            self._frozen_at = self.scheduler.now

    def thaw_clock(self) -> None:
        """Let the clock continue from the time at which it stopped."""
        if self._frozen_at is not None:
            shown = self.clock()
            self._frozen_at = None
            self._offset -= self.clock() - shown

    # -- the disk ---------------------------------------------------------------------------

    @property
    def may_be_primary(self) -> bool:
        """True if this node has been in a primary view, or may have been in one."""
        stored = StateRecord.decode(self.disk) if self.disk is not None else StateRecord(0)
        return bool(stored.pending_views or (stored.last_primary.seq and not stored.tells_removal_of(self.id)))

    def spend_write_time(self) -> None:
        """Keep the disk busy with one more record."""
        self.written_at = max(self.written_at, self.scheduler.now) + self.write_time
        self.written_at = min(self.written_at, self.writes_end_by or self.written_at)

    def lose_disk(self) -> None:
        """Replace the disk of this host. Its next process knows only the configuration file.

        If no node in the file knows the cluster, the file is updated first, as the manual requires. A file
        from before the other nodes were added would make these nodes start a second cluster, and no quorum rule can
        distinguish that from a new one.

        No node can know a lease whose last disk is lost, so ``docs/guarantees.md`` requires the operator to wait
        until it has expired. The host keeps such a lease here, and its next process waits instead.
        """
        others = [host._longest_stored() for host in self.cluster.nodes.values() if host is not self]
        if self._longest_stored() <= max(others, default=0):
            self.leases = []
        self.disk = self.replicas = self.synced_replicas = None
        self.saved = {}
        node_list, hosts = self.cluster.checkers.quorum.node_list, self.cluster.nodes
        remembered = any(hosts[peer.node].may_be_primary for peer in self.config.peers if peer.node in hosts)
        if node_list is not None and node_list.peer(self.id) is not None and not remembered:
            self.config = replace(self.config, peers=node_list.peers)

    def _longest_stored(self) -> int:
        now = self.scheduler.now
        return max((lease for lease, until in self.leases if not until or until > now), default=0)
