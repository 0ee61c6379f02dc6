"""An operator changes the settings while everything breaks: timers, the quorum and ``locks.answer``.

A change is a command at any node, an edit of one node's file, or the same edit of all files. A node restarts after
its file was edited. Commands may be refused, or get lost with their node or view.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.options import other_leases
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation
from vsync.types.settings import ANSWER, ANSWERS, Settings


class SettingChanges(Plugin):
    """Draws a change every ``interval`` µs on average, until the faults end."""

    def __init__(self, seed: int, interval: int) -> None:
        self._rng = Random(f"settings/{seed}")
        self._answers = Random(f"settings/answer/{seed}")
        self._interval = interval
        self._active = True

    def begin(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        cluster.scheduler.sometime(self._rng, self._interval, self._act)

    def settle(self, cluster: SimCluster) -> None:
        """Nodes that have lost their disks, or know no agreed settings, need the same ``[quorum]`` in all files."""
        self._active = False
        options, started = cluster.options, [node for node in cluster.nodes.values() if node.incarnation]
        agreed = all(node.core.node_list.settings is not None for node in started)
        if not agreed or options.lost_disk or options.foreign or options.nodes_interval:
            for node in list(cluster.nodes.values()):
                node.config = replace(node.config, quorum=options.quorum)
                if node.up and node.core.file_config.quorum != options.quorum:
                    node.crash()
                    node.start()

    def finish(self, cluster: SimCluster) -> None:
        """SETTINGS: every node goes by what the cluster has agreed on. Raises ``Violation``."""
        node_list = cluster.checkers.quorum.node_list
        if node_list is None or node_list.settings is None:
            return
        for node in cluster.nodes.values():
            if differ := node.core.config._settings.differences(node_list.settings):
                raise Violation("SETTINGS", f"node {node.id} does not go by the settings in force: {differ}")

    def _act(self) -> None:
        if not self._active:
            return
        rng, nodes = self._rng, list(self.cluster.nodes.values())
        self.cluster.scheduler.sometime(rng, self._interval, self._act)
        rng.shuffle(nodes)
        way, values = rng.choice(["command", "command", "command", "one file", "all files"]), self._values()
        if way == "command":
            self.cluster.disturbed()
            nodes[0].request(SESSION, 0, "nodes", "configure", {"settings": values})
        else:
            self._edit(nodes[:1] if way == "one file" else nodes, nodes[0].config._settings.changed(values))

    def _values(self) -> dict[str, Any]:
        """Draw new values. The token timeout never grows beyond the run's, as ``bounds`` count with that."""
        rng, timing = self._rng, self.cluster.options.timing
        values: dict[str, Any] = {"timing.lease_ms": rng.choice(other_leases(timing)) / 1000}
        if rng.random() < 0.2:
            values["timing.token_ms"] = rng.choice([timing.token * 3 // 4, timing.token]) / 1000
        if rng.random() < 0.3:
            values["quorum.policy"] = rng.choice(["majority", "last_man_standing"])
            values["quorum.auto_tie_breaker"] = rng.random() < 0.5
            values["quorum.wait_for_all"] = rng.random() < 0.15
        is_every_other_run = self.cluster.options.seed % 2 == 1
        if is_every_other_run and self._answers.random() < 0.6:
            values[ANSWER] = self._answers.choice(ANSWERS)
        return values

    def _edit(self, nodes: list[SimNode], settings: Settings) -> None:
        """Write the settings into the files of these nodes, and restart one after another.

        ``[quorum]`` stays as it is at a node that knows no agreed settings: it would count votes by a rule of its
        own (``docs/configuration.md``).
        """
        if not self._active or not nodes:
            return
        node, *rest = nodes
        if node.incarnation:
            agreed = node.core.node_list.settings is not None
            quorum = settings.quorum if agreed else node.config.quorum
            node.config = node.config._with_settings(replace(settings, quorum=quorum))
            node.restart(cleanly=self._rng.random() < 0.5, wanted=lambda: self._active)
        pause = self.cluster.options.timing.consensus
        self.cluster.scheduler.sometime(self._rng, pause, self._edit, rest, settings)
