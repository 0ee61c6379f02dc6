"""The rule for nodes that stop gracefully without a quorum.

GOODBYE  If nothing fails, a node that returns in time for the table that it has saved has not failed: the table
         has no such failure, and no application was told to recover. A goodbye never withdraws a failure that any
         node has offered for recovery. ``FAILURE`` checks that a crash is not taken for a goodbye.

The goodbye speaks for the process that has stopped. If a view interrupts the join of the new process, that
membership ends without a goodbye (D10). Its failure must affect no name, so that nothing waits for it.
"""

from __future__ import annotations

from dlm.table.copies.saved_table import SavedSummary, saved_summaries
from tests.lab.locks.programs.incidents import NEVER, Incidents
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.table_watch import Entered
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted, Viewed
from vsync.types.views import NO_RING, RingId

WAIT_KEEP_TIMES = 3  #: how long a restored table waits for goodbyes, with the short keep times of the simulator
_IN_TIME = 0.9  # of that wait

_Failure = tuple[int, int, int]  # node, incarnation, position


class GoodbyeRule(Plugin):
    """GOODBYE."""

    def __init__(self, world: Programs, incidents: Incidents) -> None:
        self._world, self._cluster, self._incidents = world, world.cluster, incidents
        self._last_view = NO_RING  # the newest primary one
        self._restored, self._wait_ends = NO_RING, 0  # the view of the table that was last restored
        self._returned: dict[RingId, dict[int, SavedSummary]] = {}  # by view: the nodes that came to it in time
        self._offered: set[_Failure] = set()
        self._seen: dict[int, set[_Failure]] = {}  # by node: those in its table after its last input

    def begin(self, cluster: SimCluster) -> None:
        """Start watching."""
        self._world.on_entered.append(self._entered)
        cluster.trace.subscribe(Viewed, self._viewed)
        cluster.trace.subscribe(Noted, self._noted)

    def _entered(self, seen: Entered) -> None:
        if seen.restored is not None and seen.restored != self._restored:
            keep = self._cluster[seen.node].core.config.timing.keep
            self._restored = seen.restored
            self._wait_ends = self._cluster.scheduler.now + int(_IN_TIME * WAIT_KEEP_TIMES * keep)

    def _viewed(self, event: Viewed) -> None:
        view = event.view
        if not view.primary or view.transitional or view.id <= self._last_view:
            return
        rings = {self._last_view, self._restored if self._cluster.scheduler.now < self._wait_ends else NO_RING}
        returned = {node: saved for node, saved in saved_summaries(view).items() if saved.ring in rings}
        self._incidents.sample()
        if self._incidents.unrecovered == NEVER:
            self._returned[view.id] = returned
            self._check_spared(returned, self._offered)
        late = saved_summaries(view).keys() - returned.keys()
        self._world.met["return during a recovery"] += any(each[0] in late for each in self._offered)
        self._last_view = view.id

    def carried_out(self, node: SimNode) -> None:
        """Note the failures in the table of this node, and which of them its applications may recover from."""
        door = self._world.doors.get(node.id)
        if door is None or not (door.locker.table.failures or self._seen.get(node.id)):
            return
        table, recovery = door.locker.table, door.locker.recovery
        self._seen[node.id] = {each.name[1:] for each in table.failures.all}
        if door.locker.replica.open and not door.locker.replica.backlog.busy:
            due = (each for space in table.spaces for each in recovery.recoveries(space.name))
            self._offered.update(each.name[1:] for each in due if recovery.ready(each))
            members = {(each.node, each.incarnation) for each in table.members.values()}
            counted = {
                each.name[1:] for each in table.failures.all if each.affects_any or each.member not in members
            }
            self._check_spared(self._returned.get(table.ring, {}), counted)

    def _check_spared(self, returned: dict[int, SavedSummary], failures: set[_Failure]) -> None:
        for node, _, position in sorted(failures):
            if node in returned and position > returned[node].applied:
                raise Violation("GOODBYE", f"node {node} counts as failed, although it has stopped gracefully")

    def _noted(self, event: Noted) -> None:
        if event.name != "dlm.cleared" or event.fields["by"] != "it had stopped gracefully":
            return
        self._world.met["failure withdrawn by a late goodbye"] += 1
        node, table = event.fields["target"], self._world.doors[event.who.node].locker.table
        last = max((each for each in self._seen.get(event.who.node, ()) if each[0] == node), default=None)
        if last in self._offered and all(each.name[1:] != last for each in table.failures.all):
            raise Violation("GOODBYE", f"the goodbye of node {node} ends a recovery that may be running")
