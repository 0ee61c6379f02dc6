"""Daemons with a tiny memory limit, and the rule MEMORY: only new locks and large values are refused for that."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dlm.node.service import DlmService
from dlm.protocol import arguments
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation
from vsync.types.limits import MemoryUse, notable_percent

_IDLE, _NAME = 60_000, 2_000  #: the bytes of a daemon without locks, and of a name
_NEVER_REFUSED = frozenset({"resume", "keep", "unkeep", "convert", "unlock", "unlock_all", "cancel", "space_open"})


class MemoryLimit(Plugin):
    """A daemon's memory grows with its table, and is never returned. ``limit`` is in bytes."""

    def __init__(self, lockers: Mapping[int, DlmService], limit: int) -> None:
        self._lockers, self._limit = lockers, limit
        self._used: dict[int, int] = {}  # by running node
        self._verbs: dict[tuple[int, int], str] = {}  # by session and request

    def begin(self, cluster: SimCluster) -> None:
        """Start to measure."""
        self.cluster = cluster
        self._measure()

    def stopped(self, node: SimNode) -> None:
        """The next process starts small."""
        self._used.pop(node.id, None)

    def _measure(self) -> None:
        cluster = self.cluster
        nodes = [node for node in cluster.nodes.values() if node.up]
        for node in nodes:
            needed = _IDLE + _NAME * len(self._lockers[node.id].table.names)
            self._used[node.id] = max(self._used.get(node.id, 0), needed)
        for node in nodes:
            fullest = max(self._used, key=self._used.__getitem__)
            percent = notable_percent(self._used[fullest], self._limit)
            node.memory_measured(MemoryUse(fullest, percent, self._limit) if percent else None)
        cluster.scheduler.after(cluster.options.timing.token // 2, self._measure)

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Note the verb, or that the request writes a large value."""
        rows = locks if verb == "unlock_all" and isinstance(locks := args.get("locks"), list | tuple) else [args]
        values = [row.get("value") for row in rows if isinstance(row, Mapping)]
        is_large = any(isinstance(value, bytes) and len(value) > arguments.SMALL_VALUE for value in values)
        self._verbs[session, rid] = "value" if is_large else verb

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """These seeds have no other budget that could explain ``too_many`` for these verbs."""
        verb = self._verbs.pop((session, rid), "")
        if not ok and data["code"] == "too_many":
            if verb in _NEVER_REFUSED:
                raise Violation("MEMORY", f"node {node.id} has refused {verb}: {data['message']}")
            self.cluster.counted[f"{'value' if verb == 'value' else 'lock'} refused for lack of memory"] += 1
