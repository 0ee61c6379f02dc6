"""The parked locks whose time is over by this node's clock (M24).

Such an *overdue* lock stays in the table, so that it can be resumed, but it hinders nobody. This index is not
replicated, and no decision of the table reads it. ``dlm.node.locks.parked_locks`` sends the EXPIRE messages.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from copy import copy

from dlm.protocol.modes import EX, NL, PERMIT, PW
from dlm.table.grants.lock import CONFLICTS, UNITS, Lock, mask_of
from dlm.table.grants.resource import Resource
from dlm.types.recipe_names import gate_of

NOT_TIMED = 1 << 62  #: In place of the time at which a lock became overdue, until the node has looked at it.

_WRITERS = mask_of(PW) | mask_of(EX)
#: By requested mode: the modes that yield to it. A writer vouches for the value block, and an NL lock keeps it
#: alive, so both yield to any request.
_YIELDING = tuple(conflicts | _WRITERS | mask_of(NL) for conflicts in CONFLICTS)


class Overdue:
    """The overdue locks of one table."""

    __slots__ = ("held", "locks", "permits", "since", "wanted")

    def __init__(self) -> None:
        self.locks: dict[Lock, Resource] = {}
        #: Those for which this node has sent no EXPIRE, oldest first, and when each became overdue.
        self.since: OrderedDict[Lock, int] = OrderedDict()
        self.held: dict[Resource, int] = {}  #: The part of ``Resource.held`` that is overdue; never 0.
        self.permits: dict[bytes, dict[Resource, None]] = {}  #: Those names that are permits, by their gate.
        self.wanted: dict[Resource, None] = {}  #: Names in which a request may wait for one. The node takes them.

    def add(self, lock: Lock, resource: Resource, since: int) -> None:
        """A parked lock has become overdue."""
        self.locks[lock], self.since[lock] = resource, since
        self.held[resource] = self.held.get(resource, 0) + UNITS[lock.mode]
        if gate := gate_of(resource.name):
            self.permits.setdefault(gate, {})[resource] = None
        if resource.queued or gate:
            self.wanted[resource] = None

    def discard(self, lock: Lock) -> None:
        """A kept lock was removed from the table."""
        if (resource := self.locks.pop(lock, None)) is not None:
            self.since.pop(lock, None)
            self.held[resource] -= UNITS[lock.mode]
            if not self.held[resource]:
                del self.held[resource]
                self.wanted.pop(resource, None)
                if gate := gate_of(resource.name):
                    del self.permits[gate][resource]
                    if not self.permits[gate]:
                        del self.permits[gate]

    def queued(self, lock: Lock, resource: Resource) -> None:
        """A request begins to wait."""
        if self.hinders(resource, lock.asked):
            self.wanted[resource] = None
        if lock.flags & PERMIT:
            self.wanted.update(self.permits.get(resource.name, {}))

    def clear(self) -> None:
        """The table is given up."""
        for each in (self.locks, self.since, self.held, self.permits, self.wanted):
            each.clear()

    def hinders(self, resource: Resource, mode: int) -> bool:
        """True if an overdue lock has to yield to a request for this mode."""
        return bool(self.held.get(resource, 0) & _YIELDING[mode])

    def suspended(self, resource: Resource | None) -> list[Lock]:
        """Return the overdue locks of a name that can still be resumed, as far as this node knows."""
        if resource is None or resource not in self.held:
            return []
        return [lock for lock in resource.locks.values() if lock in self.since]

    def to_expire(self, resource: Resource, modes: Iterable[int]) -> Iterator[Lock]:
        """Yield the locks that have to yield to one of these modes, unless their EXPIRE has been sent."""
        yielding = 0
        for mode in modes:
            yielding |= _YIELDING[mode]
        if self.held.get(resource, 0) & yielding:
            for lock in resource.locks.values():
                if lock in self.since and UNITS[lock.mode] & yielding:
                    yield lock

    def invariants(self, parked: Mapping[Lock, Resource]) -> None:
        """Assert that this is a part of the parked locks. For tests."""
        held = Counter[Resource]()
        for lock, resource in self.locks.items():
            assert parked.get(lock) is resource, "an overdue lock is not parked"
            held[resource] += UNITS[lock.mode]
        assert held == self.held, "the modes of overdue locks are wrong"
        assert self.since.keys() <= self.locks.keys(), "a lock has a time, but is not overdue"


def without_overdue(resource: Resource, overdue: Overdue) -> Resource:
    """Return a name as it would be if its overdue locks had expired. The result is only for reading."""
    if not (held := overdue.held.get(resource)):
        return resource
    visible = copy(resource)
    visible.locks = {key: lock for key, lock in resource.locks.items() if lock not in overdue.locks}
    visible.held -= held
    visible.valid = resource.valid and not held & _WRITERS
    return visible
