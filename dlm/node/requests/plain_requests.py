"""The fast path for the two most common requests: a lock and an unlock with only the usual arguments.

Each function either carries out a valid request, or returns False and leaves it to ``lock_requests``. They never
refuse a request, so all refusals and their rules stay there. They keep the stored deadline of the schedule.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from dlm.node.locks.handles import Handle, Request
from dlm.node.locks.lock_shares import lock_size
from dlm.node.node import LockNode
from dlm.protocol.arguments import MAX_NAME
from dlm.protocol.modes import EX, NL, NONE, VALBLK
from dlm.table.messages import LOCK
from vsync.types import limits

#: The arguments of a plain lock request, each with its default, or with an invalid value of the right type.
_DEFAULTS: dict[str, Any] = {
    "h": 0, "space": "default", "name": b"", "mode": NONE, "valblk": False, "xid": 0, "owner": 0, "timeout_us": 0,
    "cache": "", "fences": 1,
}  # fmt: skip
_TYPES = tuple(map(type, _DEFAULTS.values()))


def _lock(service: LockNode, session: int, rid: int, args: Mapping[str, Any]) -> bool:
    values = {**_DEFAULTS, **args}.values()
    sessions = service.sessions
    if tuple(map(type, values)) != _TYPES or session not in sessions:
        return False
    h, space_name, name, mode, valblk, xid, owner, timeout, cache, fences = values
    if not h or (h | xid | owner | timeout) >> 63 or not NL <= mode <= EX:  # the shift finds negative numbers, too
        return False
    caller = sessions[session]
    space = caller.spaces.get(space_name)
    if space is None or space.shut or not 0 < len(name) <= MAX_NAME or h in caller.handles:
        return False
    if service.stop.refusal("lock"):
        return False
    if not service.host.config.quorum.excludes and service.fencing.uncovered():
        return False
    if caller.left_orphans or caller.dropped or caller.closing:
        return False  # an earlier lock may still have this handle number
    if service.taken.used and service.taken.concerns(session):
        return False
    key = space.prefix + name
    caching = service.cached.may_cache(session, key, False) if cache == "private" else cache or fences != 1
    if caching or key in service.cached.names:
        return False
    size, counts, orphans = lock_size(space, key), sessions.counts, sessions.orphans
    if counts.total + orphans.total >= limits.LOCKS.user:
        return False
    if counts.size + orphans.size + size > limits.LOCK_MEMORY.user or service.memory.ceilings:
        return False
    deadline = service.replica.now + timeout if timeout else 0
    handle = Handle(session, h, key, Request(LOCK, rid, mode, VALBLK * valblk, None, False, deadline), xid, owner)
    handle.uid, handle.size = caller.account, size
    service.operations.lock_one(caller, handle)
    return True


def _unlock(service: LockNode, session: int, rid: int, args: Mapping[str, Any]) -> bool:
    h, caller = args.get("h"), service.sessions.get(session)
    if type(h) is not int or len(args) != 1 or caller is None or service.stop.drained_by:
        return False
    if service.taken.used and service.taken.concerns(session):
        return False
    handles = caller.handles
    if handles.many:
        handles.pack()
    handle = handles.get(h)
    if handle is None or handle.ending or handle.persistent:
        return False
    service.operations.unlock(handle, rid, 0, None)
    return True


PLAIN_VERBS: dict[str, Callable[[LockNode, int, int, Mapping[str, Any]], bool]] = {"lock": _lock, "unlock": _unlock}
