"""A record of what has happened to the nodes and programs of a run. The rules in ``losses`` consult it.

All times are those of the scheduler, in µs. Lasting conditions are sampled several times per lease.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from itertools import permutations
from typing import TYPE_CHECKING, Any

from tests.lab.locks.table_watch import Entered
from vsync.testing.observations import Crashed, Started, Viewed

if TYPE_CHECKING:
    from tests.lab.locks.programs.plugin import Programs
    from tests.lab.locks.programs.program import Program


NEVER = -(1 << 60)


def _times() -> defaultdict[Any, int]:
    return defaultdict(lambda: NEVER)


class Incidents:
    """When each kind of incident was last seen."""

    def __init__(self, world: Programs) -> None:
        self._world = world
        self._cluster = cluster = world.cluster
        self.ring_disturbed = NEVER  #: A link or a process was faulty, or the membership changed.
        #: Since when a node has belonged to a healthy majority, if it does.
        self.healthy_since: Callable[[int], int | None] = lambda node: None
        #: When a node or a link last had a fault. Graceful stops do not count. Without this, anything may be one.
        self.last_fault: Callable[[], int | None] = lambda: self.now
        self.unrecovered = NEVER  #: There had been a fault, and not all nodes had served together since.
        self.all_served = NEVER
        self._other_fault = NEVER  #: A node started with an empty disk.
        self.table_lost = NEVER
        self.table_damaged = False
        #: The only recent fault is a stall that leaves ample time to resume kept locks.
        self.is_short_stall = False
        #: Nothing has failed, and all nodes were restarted within half of the keep time.
        self.is_short_stop = False
        self.node_failed = _times()  #: By node: it crashed, or the others installed a primary view without it.
        self.node_stopping = _times()
        self.stalled = _times()  #: By program.
        self.cut_off = _times()  #: By program: its connection was cut, or its daemon was paused.
        self.served = _times()  #: By program: a node could have resumed its locks.
        self.unserved = _times()
        self.broken: set[tuple[int, int]] = set()  #: The session and handle of each break.
        self.forced: set[str] = set()  #: Lockspaces whose release was forced.
        #: The session and handle of each refused keep time. A refused ticket says nothing about that (M28).
        self.not_keepable: set[tuple[int, int]] = set()
        self.granted: dict[tuple[int, int], int] = {}  #: By session and handle. A program may read it much later.
        self._pending: dict[tuple[int, int], tuple[str, int]] = {}  #: The verb and handle, by session and request.
        cluster.trace.subscribe(Viewed, self._viewed)
        cluster.trace.subscribe(Crashed, self._ended)
        cluster.trace.subscribe(Started, self._started)
        cluster.network.changed = self._links_changed

    @property
    def now(self) -> int:
        """The current time."""
        return self._cluster.scheduler.now

    def sample(self) -> None:
        """Record the conditions that hold at this moment."""
        now, doors = self.now, self._world.doors
        if self._is_ring_disturbed():
            self.ring_disturbed = now
        for door in doors.values():
            if door.node.leaving:
                self.node_stopping[door.node.id] = now
        serving = {node for node, door in doors.items() if door.serves()}
        if self._has_had_fault():
            self.unrecovered = now
        if len(serving) == len(self._cluster.nodes) and max(self.ring_disturbed, self._other_fault) < now:
            self.all_served = now
        for program in self._world.running:
            channel = program.channel
            is_connected = channel is not None and channel.is_open
            self.stalled[program] = min(program.stopped_until, now)
            if channel is not None and is_connected and (channel.is_faulty or program.home.paused):
                self.cut_off[program] = now
            is_served = bool(serving) if program.roams and not is_connected else program.home.id in serving
            (self.served if is_served else self.unserved)[program] = now

    def _has_had_fault(self) -> bool:
        fault = self.last_fault()
        return self.table_damaged or max(self._other_fault, NEVER if fault is None else fault) > self.all_served

    def _is_ring_disturbed(self) -> bool:
        network, nodes = self._cluster.network, self._cluster.nodes
        if network.options.loss or network.drop is not None or network.ports.is_active:
            return True
        for node in nodes.values():
            has_quorum = node.view is not None and node.view.primary and node.state == "operational"
            if node.up and (node.paused or not has_quorum):
                return True
        return not all(network.connected(*link) for link in permutations(nodes, 2))

    def _links_changed(self) -> None:
        self.ring_disturbed = self.now
        self._cluster.disturbed()

    def _viewed(self, event: Viewed) -> None:
        self.ring_disturbed = self.now
        if event.view.primary and not event.view.transitional:
            for node in self._cluster.nodes.values():
                if node.up and node.id not in event.view.nodes:
                    self.node_failed[node.id] = self.now

    def _started(self, event: Started) -> None:
        if not event.kept and event.who.incarnation > 1:
            self._other_fault = self.now

    def _ended(self, event: Crashed) -> None:
        if event.how.startswith("crashed"):
            self.ring_disturbed = self.node_failed[event.who.node] = self.now
        else:
            self.node_stopping[event.who.node] = self.now

    def entered(self, seen: Entered) -> None:
        """A node has entered a primary view. FREEZE, CHAIN-K8 and RESTORE judge whether it may drop its table."""
        if seen.empty:
            self.table_lost = self.now
        if seen.kept is None:
            self.node_failed[seen.node] = self.now

    def asked(self, session: int, rid: int, verb: str, args: Mapping[str, Any]) -> None:
        """Any client has sent a request, perhaps with wrong arguments."""
        h, holder = args.get("h"), args.get("session")
        if verb == "break" and isinstance(h, int) and isinstance(holder, int):
            self.broken.add((holder, h))
        elif verb == "space_release" and args.get("force"):
            self.forced.add(str(args.get("space")))
        elif verb in ("keep", "lock", "lock_all") and isinstance(h, int) and args.get("ticket_only") is not True:
            self._pending[session, rid] = verb, h

    def answered(self, session: int, rid: int, ok: bool, data: Any) -> None:
        """A node has replied."""
        verb, h = self._pending.pop((session, rid), ("", 0))
        if ok and verb in ("lock", "lock_all"):
            for row in data.get("locks", [{"h": h}]):
                self.granted[session, row["h"]] = self.now
        elif verb == "keep" and not ok and data["code"] in ("not_supported", "too_many"):
            self.not_keepable.add((session, h))

    def hindered(self, program: Program) -> int:
        """Return when a program was last unable to talk to its node."""
        unreachable = min(program.unreachable_until, self.now)
        return max(self.stalled[program], self.cut_off[program], program.cut_at, unreachable)
