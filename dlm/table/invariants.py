"""What must hold in a lock table after every event. For tests: it looks at everything."""

from __future__ import annotations

from collections import Counter

from dlm.protocol.modes import COMPATIBLE, NONE, NOQUEUE
from dlm.table import multilock
from dlm.table.facts import charge, user_of
from dlm.table.grants import permits
from dlm.table.grants.lock import NOBODY, UNITS, State
from dlm.table.grants.resource import Resource
from dlm.table.lockspaces import Spaces
from dlm.table.names.directory import DirectoryEntry, Placement
from dlm.table.names.packing import contents
from dlm.table.state import TableState


def check(table: TableState) -> None:
    """Raise ``AssertionError`` with a text if anything is wrong."""
    names = table.names
    table.waits.invariants(entry.resource for entry in names.values() if entry.placement is Placement.SHARED)
    table.failures.invariants()
    counted = [sum(entry.placement is form for entry in names.values()) for form in Placement]
    assert counted == table.placements, "the forms of names are miscounted"
    if table.me:  # the table of a recording belongs to no node
        assert table.mastered == sum(each.owner == table.me for each in names.values()), "own names are miscounted"
    assert table.keys.page(b"", b"", len(names) + 1) == sorted(names), "the sorted names are wrong"
    charged = Counter[int]()
    for key, row in table.facts.rows.items():
        charged[user_of(row)] += charge(key, row)
    assert charged == table.facts.charged, "the bytes of facts are miscounted"
    spaces = Spaces()
    for key, entry in names.items():
        spaces.count(key, entry.owner, 1)
    assert spaces.masters == table.spaces.masters, "the names of lockspaces are miscounted"
    handovers = {key for key, entry in names.items() if entry.placement is Placement.HANDOVER}
    assert handovers == set(table.handovers), "names in handover are miscounted"
    for key, entry in names.items():
        if entry.change_number != table.change_number and table.deferred:
            continue  # as it was before the deferred changes
        assert table.spaces.refuses(key) != "no_space", f"{key!r}: in no lockspace"
        _forms(table, key, entry)
        resource = contents(key, entry)
        if resource is not None:
            check_resource(resource)
            permits.check(table, resource)
            parts = sum(bool(lock.multilock) for lock in resource.waiting)
            assert resource.queued_multilock == parts, f"{key!r}: parts of multi-locks are miscounted"
            assert not parts or not multilock.grantable(table, key), f"{key!r}: a multi-lock could be granted"
            kept = any(lock.kept for lock in resource.locks.values())
            assert not kept or entry.placement is Placement.SHARED, f"{key!r}: a kept lock on a private name"
            for node in resource.locks_per_node:
                assert node == NOBODY or node in table.members, f"{key!r}: a lock of a former member"
                assert entry.placement is Placement.SHARED or node == entry.owner, f"{key!r}: private to another"


def _forms(table: TableState, key: bytes, entry: DirectoryEntry) -> None:
    if entry.placement is Placement.SHARED:
        assert entry.resource is not None, f"{key!r}: shared without contents"
        assert bool(entry.resource.locks) != (key in table.vacant), f"{key!r}: wrongly taken for vacant"
        assert not entry.postponed, f"{key!r}: shared with a waiting list"
    else:
        mine = entry.placement is Placement.PRIVATE and entry.owner == table.me
        known = entry.resource is not None or entry.packed is not None
        assert known == mine, f"{key!r}: contents at the wrong node"
        assert entry.owner in table.members, f"{key!r}: private to a former member"


def check_resource(resource: Resource) -> None:
    """Check the locks of one name."""
    holders = [lock for lock in resource.locks.values() if lock.state is not State.WAITING]
    for i, one in enumerate(holders):
        for other in holders[:i]:
            assert COMPATIBLE[one.mode][other.mode], f"{one.key} and {other.key} hold incompatible modes"
    assert resource.held == sum(UNITS[lock.mode] for lock in holders), "held modes are miscounted"
    assert resource._next() is None, "somebody queued could be granted"
    assert all(lock.mode == NONE for lock in resource.waiting), "a waiter holds something"
    queued = [lock.key for lock in (*resource.converting, *resource.waiting)]
    assert len(set(queued)) == len(queued), "a lock is queued twice"
    states = {key for key, lock in resource.locks.items() if lock.state is not State.GRANTED}
    assert set(queued) == states, "queues and states differ"
    listening = {key for key, lock in resource.locks.items() if lock.notify}
    assert listening == set(resource.listeners), "listeners are miscounted"
    tried = sum(lock.flags & NOQUEUE for lock in (*resource.converting, *resource.waiting))
    assert resource.queued_noqueue == tried, "tries are miscounted"
