"""A deadline for the return of all nodes, which allows for a probation (EVS-E26)."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from vsync.ring.roll_call.times import pace_of

if TYPE_CHECKING:
    from tests.lab.ring.simulator.cluster import SimCluster


class Deadline:
    """Ends ``span`` µs from now, or that long after the probation that a node is serving.

    It moves by one long probation at most, so a probation that never ends is still noticed.
    """

    def __init__(self, cluster: SimCluster, span: int) -> None:
        self._cluster, self._span = cluster, span
        self._began = self._next_sample = cluster.scheduler.now
        self._longest = pace_of(replace(cluster.options.timing, lease=cluster.options.longest_lease)).long_probation
        self._probation = 0

    @property
    def span(self) -> int:
        """The whole time that is allowed, in µs."""
        return self._span + self._probation

    def has_passed(self) -> bool:
        """True if the time is over. Call this several times per token timeout."""
        now = self._cluster.scheduler.now
        if now >= self._next_sample:
            self._next_sample = now + self._cluster.options.timing.token // 2
            if left := self._probation_left():
                self._probation = min(now + left - self._began, self._longest)
        return now >= self._began + self.span

    def _probation_left(self) -> int:
        running = {node.id: node.core for node in self._cluster.nodes.values() if node.up}
        engines = [core.engine for core in running.values() if hasattr(core, "engine")]
        rows = [row for engine in engines for row in engine.status().get("sick_nodes", ())]
        return max((row["probation_us"] for row in rows if row["node"] in running), default=0)
