"""The rows of ``dlm ls`` and ``dlm show``; msgpack-able."""

from __future__ import annotations

from typing import Any

import msgpack

from dlm.modes import NAMES, NONE
from dlm.table.grants.resource import Lock, Resource, State
from dlm.table.messages import split_key
from dlm.table.names.directory import DirectoryEntry, Placement
from dlm.table.names.packing import contents
from dlm.table.table import Table

__all__ = ["Row", "local_row", "look", "row", "size"]

Row = dict[str, Any]

_FORMS = {Placement.PRIVATE: "private", Placement.SHARED: "shared", Placement.HANDOVER: "handover"}


def look(table: Table, key: bytes) -> tuple[DirectoryEntry | None, Resource | None]:
    """Return the entry of a name unless it is free, and its locks if this node knows them. It stays packed."""
    entry = table.peek(key)
    resource = None if entry is None else contents(key, entry)
    return (entry, resource) if resource is None or resource.locks else (None, None)


def local_row(table: Table, key: bytes) -> Row | None:
    """Return what this table has about a name; ``None`` if it is free."""
    entry, resource = look(table, key)
    return None if entry is None else row(key, entry, resource)


def size(data: object) -> int:
    """Return how many bytes this takes in a message."""
    return len(msgpack.packb(data))


def row(key: bytes, entry: DirectoryEntry, resource: Resource | None) -> Row:
    """One name. Without ``resource`` the queues are ``None``: only another node knows them."""
    space, plain = split_key(key)
    result: dict[str, Any] = {
        "name": plain,
        "space": space,
        "state": _FORMS[entry.placement],
        "owner": entry.owner or None,
        "mode": None,
        "holders": None,
        "converting": None,
        "waiters": None,
        "fence": None,
        "value_valid": None,
    }
    if resource is not None:
        result.update(_contents(resource))
    return result


def _contents(resource: Resource) -> dict[str, Any]:
    granted = [lock for lock in resource.locks.values() if lock.state is State.GRANTED]
    top = resource.top_mode()
    return {
        "mode": NAMES[top] if top != NONE else None,
        "holders": [_lock(lock) for lock in sorted(granted, key=lambda lock: lock.fence)],
        "converting": [_lock(lock) for lock in resource.converting],
        "waiters": [_lock(lock) for lock in resource.waiting],
        "fence": max((lock.fence for lock in resource.locks.values()), default=0),
        "value_valid": resource.valid,
        "value": resource.value,
    }


def _lock(lock: Lock) -> dict[str, Any]:
    node, session, h = lock.key
    return {
        "node": node,
        "session": session,
        "h": h,
        "mode": NAMES[lock.mode] if lock.mode != NONE else None,
        "asked": NAMES[lock.asked],
        "pid": lock.pid,
        "name": lock.program,
        "fence": lock.fence,
        "since_us": lock.since,
        "orphan": lock.orphan,
        "cached": lock.cached,
        "together": [split_key(key)[1] for key in lock.multilock],
    }
