"""Daemons with a tiny memory limit, and two rules.

MEMORY: only requests for new locks are refused for that. VALUES: a daemon warns while full value blocks would not
fit, logs that once, and does not warn while they would fit.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil
from typing import Any

from dlm.node import value_memory
from dlm.node.service import DlmService
from dlm.table.messages import split_key
from dlm.table.names.packing import contents
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.limits import MemoryUse, notable_percent
from vsync.testing.events import Noted
from vsync.testing.violation import Violation

_IDLE, _NAME = 60_000, 2_000  #: the bytes of a daemon without locks, and of a name
_NEVER_REFUSED = frozenset({"resume", "keep", "unkeep", "convert", "unlock", "unlock_all", "cancel", "space_open"})


class MemoryLimit(Plugin):
    """A daemon's memory grows with its table, and is never returned. ``limit`` is in bytes."""

    def __init__(self, lockers: Mapping[int, DlmService], limit: int) -> None:
        self._lockers, self._limit = lockers, limit
        self._used: dict[int, int] = {}  # by running node
        self._verbs: dict[tuple[int, int], str] = {}  # by session and request
        self._logged: set[int] = set()  # the nodes that have logged the warning about value blocks ..
        self._relieved: set[int] = set()  # .. and those that have been without the finding since

    def begin(self, cluster: SimCluster) -> None:
        """Start to measure."""
        self.cluster = cluster
        cluster.trace.subscribe(Noted, self._noted)
        self._measure()

    def stopped(self, node: SimNode) -> None:
        """The next process starts small."""
        self._used.pop(node.id, None)
        self._logged.discard(node.id)

    def _measure(self) -> None:
        cluster = self.cluster
        nodes = [node for node in cluster.nodes.values() if node.up]
        for node in nodes:
            needed = _IDLE + _NAME * len(self._lockers[node.id].table.names)
            self._used[node.id] = max(self._used.get(node.id, 0), needed)
        for node in nodes:
            fullest = max(self._used, key=self._used.__getitem__)
            percent = notable_percent(self._used[fullest], self._limit)
            if not node.paused:
                self._lockers[node.id].check_memory_limit(self._limit)
            is_warning = not node.paused and self._check_values(node.id)
            node.memory_measured(MemoryUse(fullest, percent, self._limit) if percent else None)  # it writes the log
            if is_warning and node.up and node.id not in self._logged:
                raise Violation("VALUES", f"node {node.id} warns about value blocks, but has not logged that")
        cluster.scheduler.after(cluster.options.timing.token // 2, self._measure)

    def _check_values(self, node: int) -> bool:
        """Compare the finding with a scan of the node's table. Return True if the node warns."""
        table = self._lockers[node].table
        least = value_memory.DAEMON_BYTES
        most = least + value_memory.ENTRY_BYTES * len(table.names)
        for key, entry in table.names.items():
            space, resource = table.spaces.get(split_key(key)[0]), contents(key, entry)
            is_held = resource is not None and bool(resource.locks)
            if space is not None and (is_held or entry.owner == node):  # an unused private name may still count
                least += space.value_limit * is_held
                most += ceil(value_memory.OVERHEAD * (space.value_limit + value_memory.CONTENTS_BYTES))
        if not self._lockers[node].value_memory.findings():
            if least > self._limit:
                raise Violation("VALUES", f"node {node} does not warn, but needs {least} of {self._limit} bytes")
            self._relieved.add(node)
            return False
        if most <= self._limit:
            raise Violation("VALUES", f"node {node} warns, but needs at most {most} of {self._limit} bytes")
        return True

    def _noted(self, event: Noted) -> None:
        if event.name == value_memory.TOO_LARGE:
            node = event.who.node
            if node in self._logged and node not in self._relieved:
                raise Violation("VALUES", f"node {node} has logged the same episode twice")
            self._logged.add(node)
            self._relieved.discard(node)
            self.cluster.counted["warning about value blocks"] += 1

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Note the verb."""
        self._verbs[session, rid] = verb

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """These seeds have no other budget that could explain ``too_many`` for these verbs."""
        verb = self._verbs.pop((session, rid), "")
        if not ok and data["code"] == "too_many":
            if verb in _NEVER_REFUSED:
                raise Violation("MEMORY", f"node {node.id} has refused {verb}: {data['message']}")
            self.cluster.counted["lock refused for lack of memory"] += 1
