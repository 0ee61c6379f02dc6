"""The hardware of a simulated host, which outlives its processes: a clock that drifts, and a disk."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from vsync.ring.membership.admission import RING_MARGIN
from vsync.ring.state_record import StateRecord
from vsync.runtime.state_directory import remembered_leases
from vsync.types import ClusterConfig

if TYPE_CHECKING:
    from vsync.testing.simulator.cluster import SimCluster


_START_SEQ = 50_000_000  # what the wall clock shows at the beginning of a run
_TICK = 1_000  # µs per tick of the wall clock: less than a second, because simulated rings change so often


class SimMachine:
    """The clocks and the disk of node ``id``. It knows nothing about the process that uses them."""

    def __init__(self, cluster: SimCluster, config: ClusterConfig, rng: Random) -> None:
        self.cluster = cluster
        self.config = config  #: the configuration file
        self.id = config.node
        self.disk: bytes | None = None  #: the state record
        self.leases: list[list[int]] = []  #: the leases that the state directory remembers
        self.replicas: bytes | None = None  #: the file of that name in the state directory
        self.synced_replicas: bytes | None = None  #: what may be left of it after a power failure
        self.saved: dict[str, bytes] = {}  #: the file that each service has saved at a graceful stop
        self.is_disk_full = False  #: such a file cannot be written
        self.keep = 0  #: the longest keep time that the state directory remembers
        self.write_time = 0  #: µs that the disk takes to write a record
        self.writes_end_by: int | None = None  #: the true time at which a slow disk recovers
        self.written_at = 0  #: the true time at which the last write completes
        ppm = cluster.options.drift_ppm
        self._rate = 1_000_000 + rng.randint(-ppm, ppm)  # local µs per true second
        self._offset = rng.randrange(1, 3_600) * 1_000_000
        self._frozen_at: int | None = None  # the true time at which the clock stopped

    # -- clocks -----------------------------------------------------------------------------

    def clock(self, true: int | None = None) -> int:
        """This host's boot-time clock in µs, at true time ``true`` (default: now)."""
        if true is None:
            true = self.cluster.scheduler.now if self._frozen_at is None else self._frozen_at
        return self._offset + true * self._rate // 1_000_000

    def true_time(self, local: int) -> int:
        """The first true µs at which this host's clock shows ``local``."""
        return -((self._offset - local) * 1_000_000 // self._rate)

    def freeze_clock(self) -> None:
        """Stop the boot-time clock, as the suspension of a virtual machine does."""
        if self._frozen_at is None:
            self._frozen_at = self.cluster.scheduler.now

    def thaw_clock(self) -> None:
        """Let the clock continue from the time at which it stopped."""
        if self._frozen_at is not None:
            shown = self.clock()
            self._frozen_at = None
            self._offset -= self.clock() - shown

    def wall_clock(self) -> int:
        """Return the first ring number of a node without a record. It exceeds all earlier ones."""
        return _START_SEQ + self.cluster.scheduler.now // _TICK + self.cluster.skipped_rings

    def wall_clock_for_skip(self) -> int:
        """Return the wall clock for a node that skips ring numbers, and advance it past the skipped numbers.

        This models the assumption that no disk is lost until the real clock has passed that margin.
        """
        clock = self.wall_clock()
        self.cluster.skipped_rings += RING_MARGIN
        return clock

    # -- the disk ---------------------------------------------------------------------------

    @property
    def may_be_primary(self) -> bool:
        """True if this node has been in a primary view, or may have been in one."""
        stored = StateRecord.decode(self.disk) if self.disk is not None else StateRecord(0)
        return bool(stored.pending_views or (stored.last_primary.seq and not stored.tells_removal_of(self.id)))

    @property
    def stored_keep(self) -> int:
        """The keep time that the next process finds. It is lost with the record."""
        return self.keep if self.disk is not None else 0

    def spend_write_time(self) -> None:
        """Keep the disk busy with one more record."""
        self.written_at = max(self.written_at, self.cluster.scheduler.now) + self.write_time
        self.written_at = min(self.written_at, self.writes_end_by or self.written_at)

    def store_lease(self, lease: int) -> int:
        """Store the current lease as a state directory does. Return the longest earlier one that may still run."""
        self.leases = remembered_leases(self.leases, lease, self.cluster.scheduler.now)
        return max((former for former, _ in self.leases[:-1]), default=0)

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
        now = self.cluster.scheduler.now
        return max((lease for lease, until in self.leases if not until or until > now), default=0)
