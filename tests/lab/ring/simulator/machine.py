"""The faulty hardware of a simulated host: a clock that drifts or stops, and a disk that is slow, full or lost."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from vsync.ring.state_record import StateRecord
from vsync.store.copies import EMPTY, Copy
from vsync.store.store import WriteRows
from vsync.testing.virtual_node import VirtualNode
from vsync.types import ClusterConfig

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster

SYNC_US = 200  #: of a store's write to a healthy disk
HUNG, FULL = "hung", "full"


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
        self.has_state_dir = True  #: without one, each process begins with nothing
        self.sync_time = SYNC_US  #: µs that a store's write takes
        self.store_fault = ""  #: ``HUNG`` or ``FULL``: no write of a store finishes
        self.unsynced: WriteRows | None = None  #: the write of a store that is under way
        self.on_store: Callable[[str], None] = lambda step: None  #: a store's write "begins" or is "synced"
        self._is_blocked = False  # that write waits for a repair
        self._releases: list[bool] = []  # for each process that has used this disk: whether it had stores
        self._disk_rng = Random(f"disk/{cluster.options.seed}/{config.node}")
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
        self.saved, self.copies = {}, {}
        node_list, hosts = self.cluster.checkers.quorum.node_list, self.cluster.nodes
        remembered = any(hosts[peer.node].may_be_primary for peer in self.config.peers if peer.node in hosts)
        if node_list is not None and node_list.peer(self.id) is not None and not remembered:
            self.config = replace(self.config, peers=node_list.peers)

    # -- the files of stores

    def lose_copies(self) -> None:
        """Delete or corrupt the files of the stores while no process runs. The state record stays."""
        assert not self.up
        self.copies = {name: Copy(is_new=False) for name in self.copies}

    def repair_store(self) -> None:
        """Let the writes of stores finish quickly again."""
        self.store_fault, self.sync_time = "", SYNC_US
        if self._is_blocked and self.unsynced is not None:
            self._is_blocked = False
            self.scheduler.after(SYNC_US, self._finish_write, self.unsynced)

    def _restore(self) -> None:
        """Like ``StateDirectory``, distrust the copies if a release without stores has run since."""
        if not self.has_state_dir:
            return
        if self.disk is None:
            self._releases = []
        elif self._releases[-1:] == [False]:
            stamp = None if any(self._releases) else EMPTY
            self.copies = {name: Copy(stamp, is_new=False) for name in self.core.stores}
        self._releases.append(bool(self.core.stores))
        super()._restore()

    def _write_rows(self, write: WriteRows) -> None:
        self.unsynced, self._is_blocked = write, False
        self.scheduler.after(self.sync_time, self._finish_write, write)
        self.on_store("begins")

    def _finish_write(self, write: WriteRows) -> None:
        if write is not self.unsynced:
            return
        if not self.store_fault:
            self.unsynced = None
            self._sync_rows(self.stops, write)
            self.on_store("synced")
            return
        self._is_blocked = True
        if self.store_fault == FULL:
            self._input(lambda now: self.core.rows_written(write.store, "database or disk is full", now))

    def _end(self, how: str) -> None:
        """A write that is under way is usually lost. It may also be on the disk, without anybody knowing."""
        super()._end(how)
        write, self.unsynced = self.unsynced, None
        if write is not None and self.store_fault != FULL and self._disk_rng.random() < 0.25:
            self._sync_rows(self.stops, write)
        if not self.has_state_dir:
            self.disk = None

    def _longest_stored(self) -> int:
        now = self.scheduler.now
        return max((lease for lease, until in self.leases if not until or until > now), default=0)
