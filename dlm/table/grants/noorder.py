"""Grants in a name where NOORDER requests wait, which may overtake others.

The order is that of ``Resource._next``. But a request that does not fit is looked at again only when a lock has
given up a mode, so many grants take one pass over the queues.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.protocol.modes import NONE, NOORDER, is_down
from dlm.table.grants.lock import LockEffects

if TYPE_CHECKING:
    from dlm.table.grants.resource import Resource


def _grant_with_noorder(resource: Resource, out: LockEffects) -> None:
    """Grant queued requests until none fits."""
    passed = [0, 0]  # so many at the head of the convert queue, and of the wait queue, cannot overtake
    while (found := _next_with_noorder(resource, passed)) is not None:
        which, place = found
        lock = (resource.converting, resource.waiting)[which][place]
        mode = resource.grantable(lock)
        if lock.mode not in (NONE, mode) and not is_down(mode, lock.mode):
            passed = [0, 0]
        elif place < passed[which]:
            passed[which] -= 1
        resource.dequeue(lock)
        resource.grant(lock, mode, out)


def _next_with_noorder(resource: Resource, passed: list[int]) -> tuple[int, int] | None:
    """Return the queue and the place of the next request that can be granted. This moves ``passed`` on."""
    for which, queue in enumerate((resource.converting, resource.waiting)):
        served = which == 0 or not resource.converting
        if queue and served and not queue[0].multilock and resource.grantable(queue[0]) != NONE:
            return which, 0
        for place in range(passed[which], len(queue)):
            if queue[place].flags & NOORDER and resource.grantable(queue[place]) != NONE:
                return which, place
            passed[which] += 1
    return None
