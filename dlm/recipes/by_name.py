"""What a name means to people: a lock, or a recipe whose locks have names that are derived from its own.

Commands, test clusters and ``break_lock`` all resolve names here. ``dlm.types.recipe_names`` tells a recipe's lock
from a plain one with a similar name.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from dlm.client.session import inspection
from dlm.client.session.lock_client import LockClient
from dlm.errors import DLMError, InvalidRequest, PermissionDenied
from dlm.protocol.arguments import MAX_RECIPE_NAME
from dlm.recipes.counter import SUFFIX as COUNTER_SUFFIX
from dlm.types import recipe_names
from dlm.types.locks import Holder, LockInfo, Mode
from dlm.types.names import NO_NAMES, name_bytes, name_text
from dlm.types.recipe_names import COUNTER, JOB, SEMAPHORE, gate_of, recipe_of, stored_for
from vsync.flows.dialer import RETRY_S

LOCK = "lock"
AMBIGUOUS = "ambiguous"
#: Of the lock in which the callers of each recipe wait. A job uses its own name.
SUFFIXES = {**recipe_names.SUFFIXES, COUNTER: COUNTER_SUFFIX}
FIRST_PAUSE_S = 0.002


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
        return await _take_away(self, [(key, fence)])
    kinds = [each.kind for each in found]
    # The tokens of a cluster are unique across names, so a token selects one holder.
    if fence is None and (await inspection.locked(self, key) or await inspection.suspended(self, key)):
        kinds.insert(0, LOCK)
    if len(kinds) > 1:
        text = f"{name_text(key)!r} is ambiguous: the {' and the '.join(kinds)} of that name have holders"
        raise InvalidRequest(f"{text}; select one holder by its fencing token", code=AMBIGUOUS)
    # The tokens spare a waiter that gets a permit in the meantime.
    return await _take_away(self, [(lock, holder.fence) for lock, holder in found[0].holders])


async def _take_away(self: LockClient[Any], locks: Iterable[tuple[bytes, int | None]]) -> tuple[Holder, ...]:
    """Do what ``Client.break_lock`` describes, for each exact name and its token.

    All breaks begin before the first wait, so that paused holders do not cost one lease each.
    """
    broken: dict[int, Holder] = {}  # by fencing token
    awaited: dict[bytes, list[Holder]] = {}
    refusal: DLMError | None = None
    for key, fence in locks:
        await _expire_overdue(self, key, fence or 0)
        for holder in await _holders(self, key):
            if fence not in (None, holder.fence):
                continue
            try:
                if await _ask(self, key, holder):
                    broken[holder.fence] = holder
                if holder.fence in broken or await _any_has_escaped(self, key, [holder]):
                    awaited.setdefault(key, []).append(holder)
            except PermissionDenied as error:
                error.args = (f"lock {name_text(key)!r} stays with {holder._who_with(NO_NAMES)}: {error}",)
                refusal = error
    for key, holders in awaited.items():
        await _until_released(self, key, holders, broken)
    if refusal is None:
        return tuple(broken.values())
    if broken:
        refusal.args = (f"{refusal}. It was taken from {len(broken)} of its holders",)
    raise refusal


async def _holders(self: LockClient[Any], name: bytes) -> list[Holder]:
    info = await inspection.show(self, name, fresh=True)
    holding = (*(info.holders or ()), *(info.converting or ())) if info else ()
    return [one for one in holding if one.mode is not Mode.NL]


async def _ask(self: LockClient[Any], name: bytes, holder: Holder) -> bool:
    """Begin the break of one lock. Return True if its node has done so.

    Only a node knows the user of a lock. So a parked one is broken when it has been resumed, or it expires.
    """
    if holder.parked:
        return False
    args = {"name": name, "node": holder.node, "session": holder.session, "h": holder.handle, "fence": holder.fence}
    return await _outcome(self, args) == "broken"


async def _outcome(self: LockClient[Any], args: dict[str, Any]) -> str:
    while (outcome := (await self._call("break", args))["outcome"]) == "again":
        await self._connection.driver().wait(lambda: False, RETRY_S)
    return str(outcome)


async def _expire_overdue(self: LockClient[Any], name: bytes, fence: int) -> None:
    """Expire the overdue lock with this fencing token, or all. No listing shows them, but they could be resumed.

    The next listing reports a missing permission.
    """
    with suppress(PermissionDenied):
        await _outcome(self, {"name": name, "node": 0, "session": 0, "h": fence, "fence": fence})


async def _any_has_escaped(self: LockClient[Any], name: bytes, holders: list[Holder]) -> bool:
    """True if one of these locks still exists, and is kept or has moved. An overdue one expires first."""
    for holder in holders:
        await _expire_overdue(self, name, holder.fence)
    places = {holder.fence: _lock_of(holder) for holder in holders}
    found = [one for one in await _holders(self, name) if one.fence in places] if holders else []
    return any(one.kept or _lock_of(one) != places[one.fence] for one in found)


async def _until_released(
    self: LockClient[Any], name: bytes, awaited: list[Holder], broken: dict[int, Holder]
) -> None:
    """A kept lock may move before its break has reached the table, so the break is repeated until it is gone.

    A restarted node uses its session numbers again. So only the fencing token identifies a grant.
    """
    by_lock, fences, pause = {_lock_of(one): one for one in awaited}, {one.fence for one in awaited}, FIRST_PAUSE_S
    while awaited:
        is_held = False
        for holder in await _holders(self, name):
            if holder.fence in fences:
                by_lock[_lock_of(holder)], is_held = holder, True
                if await _ask(self, name, holder):
                    broken.setdefault(holder.fence, holder)
            elif (before := by_lock.get(_lock_of(holder))) is not None:  # converted since, or another lock
                is_held |= await _ask(self, name, before)
        may_move = [one for one in awaited if one.kept or one.fence not in broken]
        if not is_held and not await _any_has_escaped(self, name, may_move):
            return
        await self._connection.driver().wait(lambda: False, pause)
        pause = min(2 * pause, RETRY_S)


def _lock_of(holder: Holder) -> tuple[int, int, int, int]:
    return holder.node, holder.pid, holder.session, holder.handle
