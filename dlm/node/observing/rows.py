"""What observers see of a name: a row for its leader, or for each holder that has a label."""

from __future__ import annotations

from collections.abc import Iterator

from dlm.protocol.labels import LEADER_HEAD
from dlm.protocol.modes import EX, NONE
from dlm.protocol.permits import permit_name
from dlm.table.grants.lock import NOBODY
from dlm.table.grants.permits import taken_numbers
from dlm.table.grants.resource import Resource
from dlm.table.names.directory import SHARED
from dlm.table.table import Table
from dlm.types.recipe_names import ELECTION, SEMAPHORE, SUFFIXES, gate_of
from dlm.types.status import HolderRow

GATE = SUFFIXES[SEMAPHORE]  #: A watch with ``permits`` also covers this semaphore below its name.


def shared(table: Table, key: bytes) -> Resource | None:
    """Return the locks of a name if all members have them."""
    entry = table.peek(key)
    return entry.resource if entry is not None and entry.placement is SHARED else None


def permit_keys(table: Table, gate: bytes) -> Iterator[bytes]:
    """Yield the names of a semaphore's permits that are taken."""
    resource = shared(table, gate)
    return (permit_name(gate, number) for number in (taken_numbers(resource) if resource else ()))


def leader_of(resource: Resource) -> HolderRow | None:
    """Return the holder whose term is in the value block. While its lock is parked, the block says where it was."""
    if (
        not resource.name.endswith(SUFFIXES[ELECTION])
        or not resource.valid
        or len(resource.value) < LEADER_HEAD.size
    ):
        return None
    term, *place = LEADER_HEAD.unpack_from(resource.value)
    lock = next((each for each in resource.locks.values() if each.fence == term and each.mode == EX), None)
    if lock is None:
        return None
    node, session = place if lock.key[0] == NOBODY else lock.key[:2]
    identity = resource.value[LEADER_HEAD.size :].decode(errors="replace")
    return {"fence": term, "label": identity, "node": node, "session": session}


def rows_of(resource: Resource | None) -> dict[int, HolderRow]:
    """Return the rows of a name by their fencing tokens.

    That of a label does not say where its lock is, so the restart of a daemon is no news for anybody.
    """
    if resource is None:
        return {}
    if (leader := leader_of(resource)) is not None:
        return {leader["fence"]: leader}
    rows: dict[int, HolderRow] = {
        lock.fence: {"fence": lock.fence, "label": label}
        for lock in resource.locks.values()
        if lock.mode != NONE and (label := lock.label)
    }
    if rows and (gate := gate_of(resource.name)):
        for row in rows.values():
            row["permit"] = int(resource.name[len(gate) + 1 :])
    return rows
