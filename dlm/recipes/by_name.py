"""What a name means to people: a lock, or a recipe whose locks have names that are derived from its own.

Commands, test clusters and ``break_lock`` all resolve names here. ``vsync.status.recipes`` tells a recipe's lock
from a plain one with a similar name.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from dlm.arguments import MAX_RECIPE_NAME
from dlm.errors import InvalidRequest
from dlm.recipes.counter import SUFFIX as COUNTER_SUFFIX
from dlm.session import breaking, inspection
from dlm.session.lock_client import LockClient
from dlm.types.locks import Holder, LockInfo, Mode
from dlm.types.names import name_bytes, name_text
from vsync.status import recipes
from vsync.status.jobs import COUNTER, JOB, stored_for
from vsync.status.recipes import SEMAPHORE, gate_of, recipe_of

LOCK = "lock"
AMBIGUOUS = "ambiguous"
#: Of the lock in which the callers of each recipe wait. A job uses its own name.
SUFFIXES = {**recipes.SUFFIXES, COUNTER: COUNTER_SUFFIX}


class Named(NamedTuple):
    """A lock or a recipe that exists."""

    kind: str
    name: bytes
    info: LockInfo  #: of the lock in which its callers wait
    holders: tuple[tuple[bytes, Holder], ...]  #: each with the name of the lock that it holds
    waiters: tuple[Holder, ...]  #: in queue order


def identify(info: LockInfo) -> tuple[str, bytes]:
    """Return the kind and the name of what this lock is for."""
    if recipe := recipe_of(info.name, info.value, (one.fence for one in _exclusive(info))):
        return recipe
    kind = stored_for(info.name, info.value) if any(one.pinned for one in info.holders or ()) else LOCK
    if kind == COUNTER:
        return COUNTER, info.name.removesuffix(COUNTER_SUFFIX)
    return JOB if kind == JOB else LOCK, info.name


def assemble(info: LockInfo, permits: Sequence[LockInfo] = ()) -> Named:
    """Return what this lock is for. For a semaphore, ``permits`` are the locks below its gate."""
    kind, name = identify(info)
    if kind == LOCK:
        return _as_lock(info)
    held = sorted(permits, key=lambda row: (len(row.name), row.name)) if kind == SEMAPHORE else [info]
    holders = tuple((row.name, one) for row in held for one in _exclusive(row))
    first = [one for row in permits for one in row.waiters or ()][:1]  # it has a request for each permit
    queue = [one for one in info.waiters or () if one.asked is Mode.EX]
    return Named(kind, name, info, holders, (*first, *queue))


def _as_lock(info: LockInfo) -> Named:
    holders = tuple((info.name, one) for one in _granted(info) if one.mode is not Mode.NL)
    return Named(LOCK, info.name, info, holders, (*(info.converting or ()), *(info.waiters or ())))


def _granted(info: LockInfo) -> tuple[Holder, ...]:
    return *(info.holders or ()), *(info.converting or ())


def _exclusive(info: LockInfo) -> list[Holder]:
    return [one for one in _granted(info) if one.mode is Mode.EX]


async def complete(client: LockClient[Any], info: LockInfo, fresh: bool) -> Named:
    """As ``assemble``, but ask the cluster for the permits."""
    below = await inspection.ls(client, info.name + b"/", fresh=fresh) if identify(info)[0] == SEMAPHORE else []
    return assemble(info, [row for row in below if gate_of(row.name) == info.name])


async def recipes_named(client: LockClient[Any], name: bytes, fresh: bool) -> list[Named]:
    """Return the election, the semaphore and the counter that are called ``name``, if they exist."""
    found = []
    for kind, suffix in SUFFIXES.items() if 0 < len(name) <= MAX_RECIPE_NAME else ():
        info = await inspection.show(client, name + suffix, fresh=fresh)
        if info is not None and identify(info) == (kind, name):
            found.append(await complete(client, info, fresh))
    return found


async def everything_named(client: LockClient[Any], name: bytes, fresh: bool) -> list[Named]:
    """As ``recipes_named``, after the lock that has exactly this name."""
    info = await inspection.show(client, name, fresh=fresh)
    return [*([_as_lock(info)] if info else []), *await recipes_named(client, name, fresh)]


def with_fence(found: Iterable[Named], fence: int | None) -> list[Named]:
    """Return those that have holders, each with only the holder of this token if one is given."""
    selected = (
        each._replace(holders=tuple(one for one in each.holders if fence in (None, one[1].fence))) for each in found
    )
    return [each for each in selected if each.holders]


async def break_lock(self: LockClient[Any], name: str | bytes, *, fence: int | None = None) -> tuple[Holder, ...]:
    """Revoke a lock from its current holders, on any node, and wait until it is released.

    Each holder sees its lock as lost with the reason ``broken``, and keeps its other locks. Waiting requests and NL
    locks are not affected. If a holder does not respond, the call takes one lease period, plus the keep time for a
    kept lock. The holder's process continues to run and may still be writing; see :doc:`/docs/troubleshooting`.

    A parked lock cannot be broken, because its holder may still rely on it. The call waits until the lock is
    resumed and then breaks it, or until it expires.

    Args:
        name: The name of a lock or a recipe. An election loses its leader, and a semaphore the holders of all its
            permits. A job or a counter loses only its current holder, and keeps its stored value.
        fence: Revoke only the lock with this fencing token. ``None`` revokes the locks of all holders.

    Returns:
        The holders whose lock was broken, or an empty tuple if there were none. A lock that has expired or was
        released in the meantime does not count.

    Raises:
        ~dlm.InvalidRequest: Several things with this name have holders, such as a lock and an election (code
            ``ambiguous``). Nothing is broken. Pass ``fence`` to select one holder.
        ~dlm.PermissionDenied: The caller may not break the lock of a different user. The remaining holders still
            lose their locks.
        ~dlm.NoQuorum: The node is not in the primary view.
        ~dlm.NotConnected: The daemon is unavailable.
    """
    key = name_bytes(name)
    if not (found := with_fence(await recipes_named(self, key, True), fence)):
        return await breaking.take_away(self, [(key, fence)])
    kinds = [each.kind for each in found]
    # The tokens of a cluster are unique across names, so a token selects one holder.
    if fence is None and (await inspection.locked(self, key) or await inspection.suspended(self, key)):
        kinds.insert(0, LOCK)
    if len(kinds) > 1:
        text = f"{name_text(key)!r} is ambiguous: the {' and the '.join(kinds)} of that name have holders"
        raise InvalidRequest(f"{text}; select one holder by its fencing token", code=AMBIGUOUS)
    # The tokens spare a waiter that gets a permit in the meantime.
    return await breaking.take_away(self, [(lock, holder.fence) for lock, holder in found[0].holders])
