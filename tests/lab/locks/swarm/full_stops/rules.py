"""The rules for what becomes of the lock table when nodes stop. They apply to all seeds with a keep time.

RESTORE  If nothing has failed since all nodes last served, a primary view does not begin with an empty table. If
         only saved files were lost, that still holds for a view in which one member has a current, intact file.
SAVED    A saved table has every operation that a member of its view has seen to be stable.
STAMP    A node offers a saved table only from the intact file that it has written itself, and only if none of its
         processes has been in a view since.
SPARED   If all nodes are stopped at the same time and nothing fails, none of them becomes due for fencing.
         After a stop in any order, a node that is late for a restored table has time to start before it is fenced.
"""

from __future__ import annotations

from typing import NamedTuple

from dlm.table.copies.saved_table import SavedSummary, SavedTable, saved_summaries
from tests.lab.locks.programs.incidents import NEVER, Incidents
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.table_watch import Entered
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.core.saved_state import Stamp, content_of
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted, Started, Viewed
from vsync.types.views import RingId, View

FILE = "dlm"  #: the key of the saved table in ``SimMachine.saved``


class _Written(NamedTuple):
    file: bytes
    summary: SavedSummary


class FullStopRules(Plugin):
    """Checks the rules, and counts what has happened to the table."""

    def __init__(self, world: Programs, incidents: Incidents) -> None:
        self._world, self._cluster, self._incidents = world, world.cluster, incidents
        self.file_lost = NEVER  #: when a saved file was last damaged, or could not be written
        self.is_simultaneous = False  #: all nodes were asked to stop at the same time, and none since
        self._written: dict[int, _Written] = {}  #: by node, until its next start
        self._found: dict[int, bytes | None] = {}  #: by node: the file with which its process has started
        self._loaded: dict[int, SavedSummary] = {}  #: the same, if that file is intact
        self._unused: dict[int, bytes] = {}  #: by node: the file that it has written, until its next view
        self._may_offer: dict[int, bool] = {}  #: by node: its process has started with that file
        self._stable: dict[RingId, int] = {}  #: by primary view: the highest stable position
        self._views: set[RingId] = set()  #: the primary ones
        self._judged: set[RingId] = set()

    def begin(self, cluster: SimCluster) -> None:
        """Start watching."""
        self._world.on_entered.append(self._entered)
        cluster.trace.subscribe(Noted, self._noted)
        cluster.trace.subscribe(Started, self._starts)
        cluster.trace.subscribe(Viewed, self._viewed)

    def _viewed(self, event: Viewed) -> None:
        if event.view.primary and not event.view.transitional:
            self._views.add(event.view.id)
        node = event.who.node
        self._unused.pop(node, None)
        if node in saved_summaries(event.view) and not self._may_offer[node]:
            raise Violation("STAMP", f"node {node} offers a table from a corrupt, foreign or outdated file")

    def _starts(self, event: Started) -> None:
        node = event.who.node
        file = self._found[node] = self._cluster[node].saved.get(FILE)
        self._may_offer[node] = file is not None and file == self._unused.get(node)
        if (written := self._written.pop(node, None)) is not None and file == written.file:
            self._loaded[node] = written.summary

    def carried_out(self, node: SimNode) -> None:
        """Note how much of the table is stable. A node can still learn that after another one has left."""
        if (door := self._world.doors.get(node.id)) and door.locker.replica.open:
            replica = door.locker.replica
            ring = replica.table.ring
            if not replica.backlog.busy and replica.replay_log.stable > self._stable.get(ring, 0):
                self._stable[ring] = replica.replay_log.stable
                self._check_saved(ring)
            if self.is_simultaneous and not replica.backlog.busy and (failed := replica.table.failures.unfenced()):
                self._check_spared(failed[0].node)

    def _check_spared(self, node: int | str) -> None:
        """The agent itself runs only after the time that nodes have for their start, which outlasts a seed."""
        self._incidents.sample()
        if self._incidents.unrecovered == NEVER and self.file_lost == NEVER:
            raise Violation("SPARED", f"node {node} is due to be fenced after a graceful stop of all nodes")

    def stopped(self, node: SimNode) -> None:
        """Note the file that the node has saved."""
        loaded, file = self._loaded.pop(node.id, None), node.saved.get(FILE)
        if file is None or file is self._found[node.id]:
            return
        summary = SavedTable(content_of(file, Stamp.of(node.core.config, node.core.engine.record))).summary
        self._written[node.id] = _Written(file, summary)
        self._unused[node.id] = file
        self._world.met["table saved again without a primary view"] += summary == loaded
        self._check_saved(summary.ring)

    def _check_saved(self, ring: RingId) -> None:
        stable = self._stable.get(ring, 0)
        for node, (_, saved) in self._written.items():
            if saved.ring == ring and saved.applied < stable:
                text = f"has saved the table of view {ring} at position {saved.applied}"
                raise Violation("SAVED", f"node {node} {text}, but position {stable} is stable")

    def _entered(self, seen: Entered) -> None:
        if (state := seen.kept or seen.restored) is not None:
            self._world.met["empty table yields"] += any(state < ring < seen.view for ring in self._views)
        if (seen.empty or seen.restored) and seen.view not in self._judged:
            self._judged.add(seen.view)
            self._world.is_restored = seen.restored is not None
            view = self._cluster[seen.node].core.view
            assert view is not None
            if seen.restored:
                self._check_restored(seen, view)
            else:
                self._check_empty(seen, view)

    def _check_restored(self, seen: Entered, view: View) -> None:
        met, own = self._world.met, self._loaded.get(seen.node)
        met["table restored"] += 1
        met["table restored by a single node"] += len(self._cluster.nodes) == 1
        met["table restored beside a member without the file"] += not self._loaded.keys() >= set(view.nodes)
        met["table restored with the rest of an empty wait"] += own is not None and own.empty_wait > 0

    def _check_empty(self, seen: Entered, view: View) -> None:
        incidents = self._incidents
        incidents.sample()
        previous = max((ring for ring in self._views if ring < seen.view), default=None)
        may_keep_locks = self._cluster[seen.node].core.config.timing.keep and view.quorum.chained
        if previous is None or incidents.unrecovered == incidents.now or not may_keep_locks:
            return
        has_file = any(node in self._loaded and self._loaded[node].ring == previous for node in view.nodes)
        if has_file or self.file_lost < incidents.all_served:
            raise Violation(
                "RESTORE", f"view {seen.view} begins an empty table, although that of {previous} exists"
            )

    def _noted(self, event: Noted) -> None:
        met = self._world.met
        if event.name == "dlm.paused":
            met["pause"] += 1
        elif event.name == "dlm.fencing" and self._world.is_restored:
            self._check_spared(event.fields["target"])
        elif event.name == "dlm.saved_table_unusable":
            met["saved table unusable"] += 1
        elif event.name == "dlm.table_lost":
            met[f"table lost: {event.fields['code']}"] += 1
