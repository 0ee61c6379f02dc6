"""Cached locks, and what they mean for NOQUEUE requests and for deadlock detection.

With CACHE a client keeps a lock after its release until another client wants it
(``dlm.client.session.core.lock_cache``). The table cannot see whether such a lock is in use. When somebody asks for it,
the client's node either releases the lock or confirms that it is IN_USE (``dlm.node.locks.cached_locks``); from
then on it is a lock like any other. Until then

* a NOQUEUE request that conflicts only with cached locks waits instead of failing at once. It is refused as soon
  as it would have to wait for anything else;
* deadlock detection takes it that nobody waits for the owner of the lock, who may have nothing to release.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from dlm.protocol.modes import HEADQUE, NOQUEUE
from dlm.table.grants.lock import Key, Lock, LockEffects, State
from dlm.table.grants.lock_counts import CONFLICTS, UNITS

if TYPE_CHECKING:
    from dlm.table.grants.resource import Resource


def blocked_only_by_cached(resource: Resource, lock: Lock) -> bool:
    """True if a request, queued or new, would be granted in its turn if all cached locks were released."""
    cached = [other for other in resource.locks.values() if other.cached and other is not lock]
    if not cached:
        return False
    held = resource.held - sum(UNITS[other.mode] for other in cached)
    for ahead in _ahead(resource, lock):
        if ahead.multilock or not _fits(held, ahead):
            return False
        held += UNITS[ahead.asked] - UNITS[ahead.mode]
    return _fits(held, lock)


def first_to_refuse(resource: Resource) -> Lock | None:
    """Return the first queued NOQUEUE request that waits for more than cached locks.

    ``dlm.table.multilock`` does the same for multi-locks.
    """
    cached = [UNITS[other.mode] for other in resource.locks.values() if other.cached]
    held, all_fit = resource.held - sum(cached), bool(cached)
    for lock in (*resource.converting, *resource.waiting):  # ``blocked_only_by_cached`` for all in one pass
        all_fit = all_fit and not lock.multilock and _fits(held, lock)
        held += UNITS[lock.asked] - UNITS[lock.mode]
        tries = lock.flags & NOQUEUE and not lock.multilock
        if tries and not (blocked_only_by_cached(resource, lock) if lock.cached else all_fit):
            return lock
    return None


def mark_in_use(resource: Resource, key: Key, out: LockEffects) -> None:
    """A cached lock has turned out to be in use: from now on others wait for it, or are refused."""
    lock = resource.locks.get(key)
    if lock is None or not lock.cached:
        return
    lock.cached = False
    lock.dated = False  # only its node knows when this use began
    if resource.context.waits is not None and resource.queued:
        resource.context.waits.holds_on(lock)
    resource.scan(out)


def _ahead(resource: Resource, lock: Lock) -> Sequence[Lock]:
    """Return the requests that are served before this one."""
    if lock.state is State.GRANTED:
        return resource.converting  # it is about to be converted
    line = [*resource.converting, *resource.waiting]
    if lock.key in resource.locks:
        return line[: line.index(lock)]
    return resource.converting if lock.flags & HEADQUE else line


def _fits(held: int, lock: Lock) -> bool:
    """True if, by these counts, no other lock conflicts with this one."""
    return not (held - UNITS[lock.mode]) & CONFLICTS[lock.asked]
