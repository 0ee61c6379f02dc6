"""The rule for locks with ``max_hold``.

LIMIT  A handle is not valid after its limit, counted from its last renewal. A node that has been serving frees the
       lock soon afterwards, without the holder's help, also if the lock was resumed there.

GRANT-Q2 finds a lock that is freed too early, and HELD a handle that expires too early.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from dlm.table.messages import key_of
from tests.lab.locks.programs.door import Door
from tests.lab.locks.programs.incidents import Incidents
from tests.lab.locks.programs.plugin import FIRST_NUMBER, Programs
from tests.lab.locks.rules import contents_of
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation

SAMPLES_PER_LEASE = 4
MARGIN = 1.03  #: A node adds 2 % for drifting clocks.


class _Limited(NamedTuple):
    door: Door
    key: bytes
    lock: tuple[int, int, int]
    due: int  #: On the clock of its node.


class LimitRule(Plugin):
    """Keeps its own record of the limits that programs have requested."""

    def __init__(self, world: Programs, incidents: Incidents) -> None:
        self._world, self._incidents = world, incidents
        self._lease = world.cluster.options.timing.lease
        self._asked: dict[tuple[int, int], tuple[str, Mapping[str, Any], int]] = {}  #: By session and request.
        self._limits: dict[tuple[int, int], int] = {}  #: By session and handle.
        self._held: list[_Limited] = []
        self._unserved: dict[Door, int] = {}

    def begin(self, cluster: SimCluster) -> None:
        """Start sampling."""
        self._sample()

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Record a request with a limit. Raises ``Violation`` if a RESUME lacks the limit of its lock."""
        if session <= FIRST_NUMBER or verb not in ("lock", "lock_all", "resume", "renew"):
            return
        rest = args.get("max_hold_us", 0)
        if rest:
            self._asked[session, rid] = verb, args, node.clock()
        if verb == "renew":
            return
        if verb != "resume":
            self._limits.update({(session, args["h"] + i): rest for i in range(len(args.get("locks", [0])))})
            return
        for program in [each for each in self._world.running if session in each.sessions]:
            limit = max(self._limits.get((each, args["h"]), 0) for each in program.sessions)
            if limit and not 0 < rest <= limit:
                raise Violation("LIMIT", f"{program} resumes a lock that has a limit of {limit} µs with {rest}")

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Record a grant."""
        if (asked := self._asked.pop((session, rid), None)) is None or not ok:
            return
        (verb, args, arrived), door = asked, self._world.doors[node.id]
        if verb == "renew":
            self._renewed(door, (node.id, session, args["h"]), arrived + int(MARGIN * args["max_hold_us"]))
            return
        self._world.met["resumed with a hold limit" if verb == "resume" else "hold limit"] += 1
        end = (arrived if verb == "resume" else node.clock()) + int(MARGIN * args["max_hold_us"])
        names = sorted(name for name, _ in args["locks"]) if verb == "lock_all" else [args["name"]]
        for h, name in enumerate(names, args["h"]):
            key = key_of(args["space"], name)
            delay = 1000 * door.locker.table.spaces.options(key).lock_delay_ms
            self._held.append(_Limited(door, key, (node.id, session, h), max(end + delay, node.clock())))

    def _renewed(self, door: Door, lock: tuple[int, int, int], end: int) -> None:
        self._world.met["hold limit renewed"] += 1
        for index, each in enumerate(self._held):
            if each.door is door and each.lock == lock:
                delay = 1000 * door.locker.table.spaces.options(each.key).lock_delay_ms
                self._held[index] = each._replace(due=max(each.due, end + delay))

    def push(self, node: SimNode, session: int, service: str, kind: str, data: Any) -> None:
        """Count the locks that their holders have not released in time."""
        if kind == "lost" and data["reason"] == "max_hold":
            self._world.met["freed at its hold limit"] += 1

    def _sample(self) -> None:
        world, now = self._world, self._incidents.now
        for belief in [belief for program in world.running for belief in program.beliefs]:
            if belief.limit and belief.program.clock() >= belief.got_at + belief.limit and belief.valid():
                raise Violation("LIMIT", f"{belief} is valid after its limit of {belief.limit} µs")
        for door in world.doors.values():
            if door not in self._unserved or not door.serves():
                self._unserved[door] = now
        self._held = [each for each in self._held if self._may_be_held(each)]
        world.cluster.scheduler.after(self._lease // SAMPLES_PER_LEASE, self._sample)

    def _may_be_held(self, limited: _Limited) -> bool:
        """Return False if the lock has left its session. Raises ``Violation`` if that is overdue."""
        door, incidents = limited.door, self._incidents
        if self._world.doors.get(door.node.id) is not door:
            return False
        calm = incidents.now - max(self._unserved[door], incidents.ring_disturbed)
        if min(calm, door.node.clock() - limited.due) <= self._lease:
            return True
        resource = contents_of(door.locker.table, limited.key)
        if resource is not None and limited.lock in resource.locks:
            raise Violation("LIMIT", f"lock {limited.lock} on {limited.key!r} is held a lease after its limit")
        return False
