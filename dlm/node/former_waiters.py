"""Keeps the table's permits from starving a waiter that uses the recipe of 0.6.0 (N8). It goes with that recipe.

Such a waiter queues for the gate. If the waiter ahead of it makes no use of a permit, it finds that out by polling,
and takes a free permit itself. Nothing here is replicated.
"""

from __future__ import annotations

from dlm.protocol.modes import EX, PERMIT
from dlm.protocol.permits import Size, permit_name
from dlm.table.grants.lock import Lock, mask_of
from dlm.table.grants.resource import Resource
from dlm.table.table import Table
from dlm.types.recipe_names import gate_of

PAUSED_US = 1_000_000  #: a running holder of a gate needs much less to request the permits, or to leave

_EXCLUSIVE = mask_of(EX)


def _shared(table: Table, key: bytes) -> Resource | None:
    entry = table.if_up_to_date(key)
    return None if entry is None else entry.resource


def first_waiter(table: Table, gate: bytes) -> Lock | None:
    """Return the request for a permit that would hold this gate in 0.6.0."""
    resource = _shared(table, gate)
    if resource is None or resource.held & _EXCLUSIVE:
        return None
    first = next(iter(resource.waiting), None)
    return first if first is not None and first.flags & PERMIT else None


def is_wanted_by_first_waiter(table: Table, key: bytes) -> bool:
    """True if this name is a permit that the ``first_waiter`` would have requested in 0.6.0."""
    gate = gate_of(key)
    if gate is None or (first := first_waiter(table, gate)) is None:
        return False
    return int(key[len(gate) + 1 :]) < Size.of(first.requester.owner).permits


class PausedGates:
    """Finds the gates whose holder is paused while others poll behind it. The table would leave those no permit."""

    def __init__(self) -> None:
        self._idle: dict[bytes, tuple[Lock, int]] = {}  #: by gate: its holder, and when that was first seen idle

    def is_paused(self, table: Table, gate: bytes, now: int) -> bool:
        """True if a new request has to queue behind the waiters that poll."""
        if (holder := _idle_holder(table, gate)) is None:
            self._idle.pop(gate, None)
            return False
        if gate not in self._idle or self._idle[gate][0] is not holder:
            self._idle = {key: seen for key, seen in self._idle.items() if _idle_holder(table, key) is seen[0]}
            self._idle[gate] = holder, now
        return now - self._idle[gate][1] >= PAUSED_US


def _idle_holder(table: Table, gate: bytes) -> Lock | None:
    """Return the holder of a gate if it has requested no permit, and another request for the gate waits."""
    resource = _shared(table, gate)
    if resource is None or not resource.held & _EXCLUSIVE or all(lock.flags & PERMIT for lock in resource.waiting):
        return None
    if (permit := _shared(table, permit_name(gate, 0))) is not None and permit.waiting:
        return None
    return next(lock for lock in resource.locks.values() if lock.mode == EX)
