"""Thin names: private names that have never had more than one plain lock at a time.

Most names are locked once or twice, by one client, and nobody else asks for them. Such a name needs no queues, no
mode counts and no value block. Its master keeps one tuple in ``DirectoryEntry.packed`` instead of five objects.

This module contains no lock rule beyond the trivial one: a name without locks grants any mode. When anything else
concerns the name, ``packing.unpack`` turns it into the usual objects, by repeating the request on an empty
``Resource``. That is never reversed. Only the master has the tuple, and the history, the fencing tokens and the
effects are those of the general path, so members need not agree on which names are thin.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dlm.protocol.modes import NONE, VALBLK
from dlm.table.grants.lock import GRANTED, Effect, Key, Lock, effect_of
from dlm.table.grants.resource import PLAIN_FLAGS, Context, Resource
from dlm.table.names.directory import DirectoryEntry, FenceReserve, Thin

if TYPE_CHECKING:
    from dlm.table.state import TableState


def lock(
    table: TableState, entry: DirectoryEntry, key: bytes, who: Key, mode: int, flags: int, pid: int, program: str,
    xid: int, owner: int,
) -> Effect | None:  # fmt: skip
    """Grant a plain request on a thin name without a lock. Otherwise return ``None`` and change nothing.

    The name must stay above the level at which its master asks for more tokens (``FenceReserve.is_low``).
    """
    thin = entry.packed
    if type(thin) is not tuple or flags not in PLAIN_FLAGS:
        return None
    first, block, taken, held = thin
    if held is not None or block - taken - 1 <= block // 2:
        return None
    fence, now = first + taken, table.now
    entry.packed = first, block, taken + 1, (who, mode, flags, None, pid, program, now, xid, owner)
    row = table.applied, key, "granted", who, mode, mode, fence, NONE, 0, pid, program, ""
    table.history.own.append((row, now, True))
    table.recently_used.opened(key)  # a lock that is held for long is packed into bytes, which are smaller
    return effect_of((GRANTED, who, "", mode, fence, b"" if flags & VALBLK else None, 0, None, (), 1))


def unlock(table: TableState, entry: DirectoryEntry, key: bytes, who: Key) -> bool:
    """Release the lock of a thin name. Return False, and change nothing, if it is not that lock or not thin.

    The flags of the release do not matter, because the value block is discarded with the last lock.
    """
    thin = entry.packed
    if type(thin) is not tuple:
        return False
    first, block, taken, held = thin
    if held is None or held[0] != who:
        return False
    who, mode, _, _, pid, program, _, _, _ = held
    entry.packed = first, block, taken, None
    row = table.applied, key, "released", who, NONE, mode, 0, mode, first + taken - 1, pid, program, ""
    table.history.own.append((row, table.now, True))
    table.recently_used.discard(key)
    return True


def as_objects(key: bytes, thin: Thin) -> tuple[FenceReserve, Resource]:
    """Return the objects that the general path would have for this name. They record no history yet."""
    first, block, taken, held = thin
    fences = FenceReserve()
    fences.refill(first, block)
    resource = Resource(Context(fences.take, fences.take_more), key)
    for _ in range(taken if held is None else taken - 1):
        fences.take()
    if held is not None:
        resource.lock(Lock(*held), [])
    return fences, resource
