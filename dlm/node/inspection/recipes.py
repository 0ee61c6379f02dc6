"""Finds the semaphore or election that a lock belongs to, and its real holders (``dlm.types.recipe_names``)."""

from __future__ import annotations

from collections.abc import Iterator

from dlm.node.inspection.listing import look
from dlm.protocol.modes import EX
from dlm.protocol.permits import MAX_PERMITS
from dlm.table.grants.lock import Lock
from dlm.table.grants.resource import Resource
from dlm.table.messages import key_of, split_key
from dlm.table.table import Table
from dlm.types.recipe_names import ELECTION, SEMAPHORE, SHARDS_GATE, SUFFIXES, gate_of, recipe_of


def recipe_at(table: Table, resource: Resource) -> tuple[str, bytes] | None:
    """Return the kind and the name of the recipe in which the requests for this lock wait."""
    space, name = split_key(resource.name)
    if (gate := gate_of(name)) is None:
        return recipe_of(name, resource.value, (lock.fence for lock in resource.locks.values()))
    entry, contents = look(table, key_of(space, gate))
    if contents is not None:
        return recipe_of(gate, contents.value, ())
    is_private_elsewhere = entry is not None  # then this node cannot read the gate's value block
    return (SEMAPHORE, gate.removesuffix(SUFFIXES[SEMAPHORE])) if is_private_elsewhere else None


def awaited_shards(lock: Lock, resource: Resource) -> bytes | None:
    """Return the name of the shards, if this request waits for one of them."""
    is_for_shard = resource.name.endswith(SHARDS_GATE) and lock.label
    return split_key(resource.name)[1].removesuffix(SHARDS_GATE) if is_for_shard else None


def holders_of(table: Table, space: str, kind: str, name: bytes) -> Iterator[tuple[Lock, Resource]]:
    """Yield the leader, or the holders of permits. A permit that is private to another node is missing."""
    key = key_of(space, name + SUFFIXES[kind])
    below = () if kind == ELECTION else table.keys.page(key + b"/", b"", MAX_PERMITS)
    for each in [key] if kind == ELECTION else [permit for permit in below if gate_of(permit) == key]:
        if (resource := look(table, each)[1]) is not None:
            yield from ((lock, resource) for lock in resource.locks.values() if lock.mode == EX)
