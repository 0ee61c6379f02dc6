"""The rules for healthy nodes beside sick ones. ``tests.lab.ring.faults.health`` says which are healthy.

HEALTHY    While a majority is healthy, the leases of its nodes neither run out nor end.
OUTAGE     If all nodes are healthy, a short outage of the whole network evicts none of them. If one node has a
           quorum by itself, this holds only for that node.
PROBATION  A node of a healthy majority is not put on probation. Planned restarts alone put no node on probation.
STALL      If all nodes are healthy, a stall of a majority evicts none of the nodes that keep running.

A healthy node is *covered* from its first fresh lease on, which shows that it is a member of the primary ring.
After that only an injected fault or an operator ends the cover, whatever the nodes think of each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from dlm.node.service import DlmService
from tests.lab.ring.faults.health import Health
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted

SAMPLES_PER_TOKEN = 5
#: What is counted until the faults end. The first three are in ms; each also has a count of seeds.
WATCHED, COVERED, BESIDE_SICK = "HEALTHY, watched", "HEALTHY, applied", "HEALTHY, applied beside an unhealthy node"
OUTAGES, STALLS = "OUTAGE, applied", "STALL, applied"


@dataclass(slots=True)
class _Cover:
    since: int
    generation: int
    deadline: int


class HealthRules(Plugin):
    """Checks the four rules. They end when ``is_damaged()`` says that a fault has changed a lock table."""

    def __init__(self, lockers: Mapping[int, DlmService], is_damaged: Callable[[], bool] = bool) -> None:
        self._lockers, self._is_damaged = lockers, is_damaged
        self._covers: dict[int, _Cover] = {}
        self._before_outage: dict[int, _Cover] = {}
        self._outage_began: int | None = None
        self._has_outage = False
        self._beside_stall: dict[int, _Cover] = {}  #: the nodes that have kept running during the latest stall
        self._stall_began = 0
        self._has_stall = False
        self._interrupted_at: int | None = None  #: by an outage or a stall
        self._counted: Counter[str] = Counter()

    def begin(self, cluster: SimCluster) -> None:
        """Start watching."""
        self._cluster, self._health, self._counted = cluster, Health(cluster), cluster.counted
        cluster.on_disturbance = self._disturbed
        cluster.trace.subscribe(Noted, self._noted)
        cluster.scheduler.after(0, self._sample)

    def settle(self, cluster: SimCluster) -> None:
        """The rules still hold, but calm time does not count as coverage."""
        self._counted = Counter()

    def covered_since(self, node: int) -> int | None:
        """Return since when HEALTHY has applied to this node; ``None`` if it does not apply now."""
        self._update()
        return self._covers[node].since if node in self._covers else None

    def last_fault(self) -> int | None:
        """Return when a node or a link last had a fault. Unlike for PROBATION, outages and stalls count."""
        return max(
            (time for time in (self._health.last_fault, self._interrupted_at) if time is not None), default=None
        )

    def carried_out(self, node: SimNode) -> None:
        """Check the lease of a node. The previous deadline shows a lapse that a renewal has just ended."""
        cover = self._covers.get(node.id) or self._before_outage.get(node.id) or self._beside_stall.get(node.id)
        if cover is None:
            return
        generation, deadline = self._lockers[node.id].lease(0)
        is_evicted = generation != cover.generation
        has_lapsed = node.id in self._covers and min(deadline, cover.deadline) <= node.clock()
        cover.deadline = deadline
        if (is_evicted or has_lapsed) and self.covered_since(node.id) is not None:
            what = f"the locks of node {node.id} are {'lost' if is_evicted else 'suspended'}"
            raise Violation("HEALTHY", f"{what}, although nodes {sorted(self._covers)} are a healthy majority")
        if is_evicted and node.id in self._before_outage:
            raise Violation("OUTAGE", f"node {node.id} has lost its locks in a short outage of the whole network")
        if is_evicted and node.id in self._beside_stall:
            raise Violation("STALL", f"node {node.id} has lost its locks because other nodes have stalled")

    def _noted(self, event: Noted) -> None:
        if event.name != "probation_started":
            return
        node = event.fields["node"]
        if self.covered_since(node) is not None or self._health.last_fault is None:
            raise Violation("PROBATION", f"node {event.who.node} puts node {node} on probation, which had no fault")

    def _disturbed(self) -> None:
        self._update()
        self._cluster.scheduler.after(0, self._update)

    def _update(self) -> None:
        """End the cover of the nodes to which the rules no longer apply."""
        health = self._health
        health.observe()
        self._follow_outage()
        self._follow_stall()
        if self._has_outage or self._has_stall:
            self._interrupted_at = self._cluster.scheduler.now
        staying = health.healthy() & self._covers.keys()
        applies = health.is_majority(staying) and not self._is_damaged()
        self._covers = {node: self._covers[node] for node in staying} if applies else {}

    def _follow_outage(self) -> None:
        cluster, health = self._cluster, self._health
        had_outage, self._has_outage = self._has_outage, cluster.network.ports.has_outage
        if self._has_outage and not had_outage:
            self._outage_began = cluster.scheduler.now
            self._before_outage = dict(self._covers) if self._covers.keys() == cluster.nodes.keys() else {}
            if alone := {
                node: cover for node, cover in self._before_outage.items() if health.has_quorum_alone(node)
            }:
                self._before_outage = alone  # it cannot tell an outage from the failure of all other nodes
            self._counted[OUTAGES] += bool(self._before_outage)
        if self._before_outage and (self._has_stall or self._has_other_fault(self._outage_began or 0)):
            self._before_outage = {}

    def _follow_stall(self) -> None:
        cluster = self._cluster
        stalled = {node.id for node in cluster.nodes.values() if node.stalled}
        had_stall, self._has_stall = self._has_stall, bool(stalled)
        if stalled and not had_stall:
            self._stall_began = cluster.scheduler.now
            self._beside_stall = dict(self._covers) if self._covers.keys() == cluster.nodes.keys() else {}
            self._counted[STALLS] += bool(self._beside_stall)
        if self._beside_stall and (self._has_outage or self._has_other_fault(self._stall_began)):
            self._beside_stall = {}
        for node in stalled:
            self._beside_stall.pop(node, None)

    def _has_other_fault(self, since: int) -> bool:
        """True if anything but an outage or a stall has happened since this time."""
        health = self._health
        all_run = all(node.up and not node.leaving for node in self._cluster.nodes.values())
        return max(health.last_fault or 0, health.outside_limits_at) >= since or not all_run or self._is_damaged()

    def _sample(self) -> None:
        cluster = self._cluster
        self._update()
        for node in cluster.nodes.values():
            self.carried_out(node)
        healthy = set() if self._is_damaged() else self._health.healthy()
        fresh = {node for node in healthy - self._covers.keys() if self._has_fresh_lease(cluster[node])}
        if self._health.is_majority(fresh | self._covers.keys()):
            self._covers |= {node: _Cover(cluster.scheduler.now, *self._lockers[node].lease(0)) for node in fresh}
        step = cluster.options.timing.token // SAMPLES_PER_TOKEN
        self._count(WATCHED, step)
        if self._covers:
            self._count(COVERED, step)
        if self._covers and len(healthy) < len(cluster.nodes):
            self._count(BESIDE_SICK, step)
        cluster.scheduler.after(step, self._sample)

    def _has_fresh_lease(self, node: SimNode) -> bool:
        """A node that is still fetching the lock table has a lease, but no locks."""
        timing, locker = node.core.config.timing, self._lockers[node.id]
        has_joined = node.state == "operational" and locker.replica.complete and not locker.replica.backlog.busy
        return has_joined and locker.lease(0)[1] - node.clock() >= timing.lease - timing.token // 2

    def _count(self, what: str, span: int) -> None:
        self._counted[f"{what} (seeds)"] = 1
        self._counted[f"{what} (ms)"] += span // 1000
