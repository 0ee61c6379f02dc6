"""The rule for the rivals of a parked lock whose time is over.

OVERDUE  Such a lock hinders nobody: it is gone when a request to which it must yield is answered, nobody waits for
         it, and it is not listed. A break removes it, and it does not stay for longer than ``OVERDUE_US``.

The rule keeps its own timers. Each begins when the last member has seen the parking, and a node that joins has to
learn of them. They begin again only with a table that was loaded from a file.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from dlm.protocol import restart_limits
from dlm.protocol.modes import NL
from dlm.table.copies.lease import stretched
from dlm.table.grants.lock import Key, Lock
from dlm.table.grants.resource import Resource
from dlm.table.messages import key_of
from tests.lab.locks.programs.door import Door
from tests.lab.locks.programs.incidents import NEVER, Incidents
from tests.lab.locks.programs.late.requests import Request, Requests, yields
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.simulated_clients import split_name
from tests.lab.locks.table_watch import Entered
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation

SAMPLES_PER_LEASE = 8
DRIFT = 1.03  #: Of a time that a node measures.

Parking = tuple[bytes, Key, bytes]  #: The name, the key and the ticket.


class OverdueRule(Plugin):
    """OVERDUE."""

    def __init__(self, world: Programs, incidents: Incidents, requests: Requests) -> None:
        self._world, self._incidents = world, incidents
        self._lease = world.cluster.options.timing.lease
        self._due: dict[Parking, int] = {}
        self._seen: dict[int, tuple[object, set[Parking]]] = {}  #: By node: its table, and the parkings in it.
        self._blocking: dict[Parking, int] = {}  #: Since when a request has waited for it.
        self._transferred = NEVER  #: When a node last got a table.
        #: When a view last came, or frames were lost. A node that stays away does not hinder the others.
        self._ring_hindered = NEVER
        world.on_entered.append(self._entered)
        requests.on_answered = self._answered

    def begin(self, cluster: SimCluster) -> None:
        """Start sampling."""
        self._sample()

    def parkings(self, name: bytes) -> set[Parking]:
        """Return the parkings of a name that are overdue at every member."""
        key, before = key_of(*split_name(name)), self._incidents.now - self._lease // SAMPLES_PER_LEASE
        return {each for each, due in self._due.items() if each[0] == key and due < before}

    def listed(self, name: bytes, before: set[Parking], fences: Sequence[int]) -> None:
        """A listing has parked locks with these tokens. ``before``: ``parkings`` when it was requested."""
        for _, key, _ in before & self.parkings(name):
            if key[2] in fences:
                raise Violation("OVERDUE", f"the overdue lock {key} of {name!r} is listed")
        self._world.met["name with an overdue lock listed"] += bool(before)

    def broken(self, name: bytes, before: set[Parking], node: int) -> None:
        """A break at this node has returned. It spares only NL locks."""
        for parking, lock, _ in _parked(self._world.doors[node]) if node in self._world.doors else ():
            if parking in before and lock.mode != NL:
                raise Violation("OVERDUE", f"the overdue lock {lock.key} of {name!r} has outlasted a break")
        self._world.met["overdue lock broken"] += bool(before)

    def _entered(self, seen: Entered) -> None:
        self._ring_hindered = self._incidents.now
        if seen.empty or seen.restored is not None:
            self._due.clear()

    def _answered(self, requests: Sequence[Request], ok: bool, data: Any) -> None:
        if not self._due or not (ok or data["code"] == "again"):
            return
        for request in requests:
            door, key = self._world.doors[request.node.id], key_of(*split_name(request.name))
            before = request.began - self._lease // SAMPLES_PER_LEASE
            overdue = {each for each, due in self._due.items() if each[0] == key and due < before}
            for parking, lock, _ in _parked(door) if overdue else ():
                if parking in overdue and yields(lock.mode, request.mode) and (ok or len(requests) == 1):
                    text = (
                        f"has {'granted' if ok else 'refused'} {request.name!r} beside the overdue lock {lock.key}"
                    )
                    raise Violation("OVERDUE", f"node {door.node.id} {text}")
            self._world.met["request granted after an overdue lock"] += ok and bool(overdue)

    def _sample(self) -> None:
        network = self._world.cluster.network
        if network.options.loss or network.drop is not None or network.ports.is_active:
            self._ring_hindered = self._incidents.now
        doors = [door for door in self._world.doors.values() if door.locker.replica.complete]
        for door in doors:
            self._start_timers(door)
        present = {each for door in doors for each in self._seen[door.node.id][1]}
        self._due = {parking: due for parking, due in self._due.items() if parking in present}
        blocking, self._blocking = self._blocking, {}
        for door in doors if self._due else ():
            if door.serves():
                self._check_table(door, blocking)
        self._world.cluster.scheduler.after(self._lease // SAMPLES_PER_LEASE, self._sample)

    def _start_timers(self, door: Door) -> None:
        table, now = door.locker.table, self._incidents.now
        before, seen = self._seen.get(door.node.id, (None, set()))
        parked = list(_parked(door))
        self._seen[door.node.id] = table, {parking for parking, _, _ in parked}
        if table is not before:
            self._transferred = now
        for parking, lock, resource in parked:
            assert lock.kept is not None
            if parking not in self._due or (table is before and parking not in seen):
                milliseconds = lock.kept.keep_ms + table.spaces.options(resource.name).lock_delay_ms
                time = stretched(self._lease) + stretched(1000 * milliseconds)
                self._due[parking] = now + int(DRIFT * time) * bool(lock.kept.keep_ms)

    def _check_table(self, door: Door, blocking: dict[Parking, int]) -> None:
        now, disturbed = self._incidents.now, self._incidents.ring_disturbed
        for parking, lock, resource in _parked(door):
            if now < (due := self._due[parking]):
                continue
            where = f"the overdue lock {lock.key} of {resource.name!r}"
            if any(yields(lock.mode, each.asked) for each in (*resource.converting, *resource.waiting)):
                self._blocking[parking] = blocking.get(parking, now)
                waited = now - max(self._blocking[parking], self._ring_hindered)
                if waited > (self._lease // 2 if disturbed < now - waited else 3 * self._lease // 2):
                    raise Violation("OVERDUE", f"a request waits for {where}")
            end = max(due, self._transferred) + int(DRIFT * restart_limits.OVERDUE_US)
            if now - max(end, disturbed) > self._lease:
                raise Violation("OVERDUE", f"node {door.node.id} still has {where}")


def _parked(door: Door) -> Iterator[tuple[Parking, Lock, Resource]]:
    for lock, resource in door.locker.table.waits.parked.items():
        if lock.kept is not None:
            yield (resource.name, lock.key, lock.kept.ticket), lock, resource
