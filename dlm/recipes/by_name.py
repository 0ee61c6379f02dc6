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
from dlm.client.session.refusals import Title, called
from dlm.errors import DLMError, InvalidRequest, PermissionDenied
from dlm.protocol.arguments import MAX_RECIPE_NAME
from dlm.protocol.permits import permits_of
from dlm.recipes.counter import SUFFIX as COUNTER_SUFFIX
from dlm.types import recipe_names
from dlm.types.locks import Holder, LockInfo, Mode
from dlm.types.names import NO_NAMES, name_bytes, name_text
from dlm.types.recipe_names import (
    COUNTER,
    JOB,
    REGISTRY,
    REGISTRY_SUFFIX,
    SEMAPHORE,
    SHARDS,
    SHARDS_GATE,
    SHARDS_SUFFIX,
    gate_of,
    labelled_recipe,
    permit_number,
    recipe_of,
    stored_for,
)
from dlm.types.registrations import id_in
from vsync.flows.dialer import RETRY_S
from vsync.helpers.text import as_word

LOCK = "lock"
AMBIGUOUS = "ambiguous"
#: Of the lock in which the callers of each recipe wait or register. A job uses its own name.
SUFFIXES = {**recipe_names.SUFFIXES, COUNTER: COUNTER_SUFFIX, REGISTRY: REGISTRY_SUFFIX, SHARDS: SHARDS_SUFFIX}
FIRST_PAUSE_S = 0.002


class Named(NamedTuple):
    """A lock or a recipe that exists."""

    kind: str
    name: bytes
    info: LockInfo  #: of the lock in which its callers wait or register
    #: Each with the name of the lock that it holds. Shards have their workers' registrations, and then the owners.
    holders: tuple[tuple[bytes, Holder], ...]
    waiters: tuple[Holder, ...]  #: in queue order
    size: int | None = None  #: the number of shards, while any is owned


def identify(info: LockInfo) -> tuple[str, bytes]:
    """Return the kind and the name of what this lock is for. Only its permits tell that a gate is one of shards."""
    if recipe := labelled_recipe(info.name, (one.label for one in _granted(info))):
        return recipe
    if recipe := recipe_of(info.name, info.value, (one.fence for one in _exclusive(info))):
        return recipe
    kind = stored_for(info.name, info.value) if any(one.pinned for one in info.holders or ()) else LOCK
    if kind == COUNTER:
        return COUNTER, info.name.removesuffix(COUNTER_SUFFIX)
    return JOB if kind == JOB else LOCK, info.name


def assemble(info: LockInfo, permits: Sequence[LockInfo] = ()) -> Named:
    """Return what this lock is for, unless that is shards. For a semaphore, ``permits`` are below its gate."""
    kind, name = identify(info)
    if kind == LOCK:
        return _as_lock(info)
    if kind == REGISTRY:
        return Named(kind, name, info, _labelled([info]), ())
    held = _by_number(permits) if kind == SEMAPHORE else [info]
    holders = tuple((row.name, one) for row in held for one in _exclusive(row))
    first = [one for row in permits for one in row.waiters or ()][:1]  # it has a request for each permit
    queue = [one for one in info.waiters or () if one.asked is Mode.EX]
    return Named(kind, name, info, holders, (*first, *queue))


def assemble_shards(name: bytes, rows: Iterable[LockInfo]) -> Named | None:
    """Return the shards called ``name`` if they exist. ``rows`` may include other locks."""
    gate = name + SHARDS_GATE
    own = _by_number(row for row in rows if (gate_of(row.name) or row.name) in (name + SHARDS_SUFFIX, gate))
    if not (holders := _labelled(own)):
        return None
    gates = [row for row in own if row.name == gate]
    waiters = tuple(one for row in gates for one in row.waiters or () if one.label)
    return Named(SHARDS, name, own[0], holders, waiters, permits_of(gates[0].value or b"") if gates else None)


def _by_number(rows: Iterable[LockInfo]) -> list[LockInfo]:
    return sorted(rows, key=lambda row: (len(row.name), row.name))


def _labelled(rows: Iterable[LockInfo]) -> tuple[tuple[bytes, Holder], ...]:
    return tuple((row.name, one) for row in rows for one in _granted(row) if one.label)


def _as_lock(info: LockInfo) -> Named:
    holders = tuple((info.name, one) for one in _granted(info) if one.mode is not Mode.NL)
    return Named(LOCK, info.name, info, holders, (*(info.converting or ()), *(info.waiters or ())))


def _granted(info: LockInfo) -> tuple[Holder, ...]:
    return *(info.holders or ()), *(info.converting or ())


def _exclusive(info: LockInfo) -> list[Holder]:
    return [one for one in _granted(info) if one.mode is Mode.EX]


async def complete(client: LockClient[Any], info: LockInfo, fresh: bool) -> Named:
    """As ``assemble``, but ask the cluster for the permits."""
    kind, name = identify(info)
    if kind == SHARDS:
        return await _shards_named(client, name, fresh) or _as_lock(info)
    permits = await _permits(client, info, fresh)
    if kind == SEMAPHORE and info.name.endswith(SHARDS_GATE) and _labelled(permits):
        return await _shards_named(client, name.removesuffix(SHARDS_SUFFIX), fresh) or _as_lock(info)
    return assemble(info, permits)


async def _permits(client: LockClient[Any], gate: LockInfo, fresh: bool) -> list[LockInfo]:
    below = await inspection.ls(client, gate.name + b"/", fresh=fresh) if identify(gate)[0] == SEMAPHORE else []
    return [row for row in below if gate_of(row.name) == gate.name]


async def _shards_named(client: LockClient[Any], name: bytes, fresh: bool) -> Named | None:
    """Workers may own no shard yet, and shards can outlast the registration of their worker."""
    workers, gate = [await _show(client, name, suffix, fresh) for suffix in (SHARDS_SUFFIX, SHARDS_GATE)]
    permits = await _permits(client, gate, fresh) if gate else []
    return assemble_shards(name, filter(None, (workers, gate, *permits)))


async def _show(client: LockClient[Any], name: bytes, suffix: bytes, fresh: bool) -> LockInfo | None:
    with called(name + suffix, Title(name, f"lock {name_text(name)!r}")):
        return await inspection.show(client, name + suffix, fresh=fresh)


async def recipes_named(client: LockClient[Any], name: bytes, fresh: bool) -> list[Named]:
    """Return the recipes that are called ``name``, except a job."""
    found = []
    for kind, suffix in SUFFIXES.items() if 0 < len(name) <= MAX_RECIPE_NAME else ():
        if kind == SHARDS:
            recipe = await _shards_named(client, name, fresh)
        else:
            info = await _show(client, name, suffix, fresh)
            recipe = await complete(client, info, fresh) if info else None
        if recipe and (recipe.kind, recipe.name) == (kind, name):
            found.append(recipe)
    return found


async def everything_named(client: LockClient[Any], name: bytes, fresh: bool) -> list[Named]:
    """As ``recipes_named``, after the lock that has exactly this name."""
    info = await inspection.show(client, name, fresh=fresh)
    return [*([_as_lock(info)] if info else []), *await recipes_named(client, name, fresh)]


def with_fence(found: Iterable[Named], fence: int | None) -> list[Named]:
    """Return those that have holders, each with only the holders that this token selects, if one is given."""
    selected = (each if fence is None else each._replace(holders=_selected(each, fence)) for each in found)
    return [each for each in selected if each.holders]


def _selected(found: Named, fence: int) -> tuple[tuple[bytes, Holder], ...]:
    """The token of a registration stands for all locks of its id: a worker would otherwise keep its shards."""
    chosen = tuple(each for each in found.holders if each[1].fence == fence)
    if found.kind in (REGISTRY, SHARDS) and chosen and permit_number(chosen[0][0]) is None:
        worker = id_in(chosen[0][1].label)
        return tuple(each for each in found.holders if id_in(each[1].label) == worker)
    return chosen


def subject(found: Named, lock: bytes, holder: Holder) -> str:
    """Return what one of the holders has, such as ``shard 3 of 'orders'``."""
    name, number = repr(name_text(found.name)), permit_number(lock)
    if found.kind == SHARDS and number is not None:
        return f"shard {number} of {name}"
    if found.kind in (REGISTRY, SHARDS):
        place = "in" if found.kind == REGISTRY else "for the shards"
        return f"the registration {as_word(id_in(holder.label))} {place} {name}"
    return name if found.kind == LOCK else f"the {found.kind} {name}"


async def break_lock(self: LockClient[Any], name: str | bytes, *, fence: int | None = None) -> tuple[Holder, ...]:
    """Revoke a lock from its current holders, on any node, and wait until it is released.

    Each holder sees its lock as lost with the reason ``broken``, and keeps its other locks. Waiting requests and NL
    locks are not affected. If a holder does not respond, the call takes one lease period, plus the keep time for a
    kept lock. The holder's process continues to run and may still be writing; see :doc:`/docs/troubleshooting`.

    A parked lock cannot be broken, because its holder may still rely on it. The call waits until the lock is
    resumed and then breaks it, or until it expires.

    Args:
        name: The name of a lock or a recipe. An election loses its leader, and a semaphore the holders of all its
            permits. A job or a counter loses only its current holder, and keeps its stored value. A registry
            loses all registrations, and shards lose all workers and owners. Those whose programs are running then
            return by themselves.
        fence: Revoke only the lock with this fencing token. The token of a worker's registration also revokes all
            shards of that worker. ``None`` revokes the locks of all holders.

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
        return await _take_away(self, {key: {fence: Title(key, f"lock {name_text(key)!r}")}})
    kinds = [each.kind for each in found]
    # The tokens of a cluster are unique across names, so a token selects one holder.
    if fence is None and (await inspection.locked(self, key) or await inspection.suspended(self, key)):
        kinds.insert(0, LOCK)
    if len(kinds) > 1:
        text = f"{name_text(key)!r} is ambiguous: the {' and the '.join(kinds)} of that name have holders"
        raise InvalidRequest(f"{text}; select one holder by its fencing token", code=AMBIGUOUS)
    # The tokens spare a waiter that gets a permit in the meantime.
    locks: dict[bytes, dict[int | None, Title]] = {}
    for lock, holder in found[0].holders:
        locks.setdefault(lock, {})[holder.fence] = Title(key, subject(found[0], lock, holder))
    return await _take_away(self, locks)


async def _take_away(self: LockClient[Any], locks: dict[bytes, dict[int | None, Title]]) -> tuple[Holder, ...]:
    """Do what ``Client.break_lock`` describes, for each exact name and its tokens. ``None`` is any token.

    All breaks begin before the first wait, so that paused holders do not cost one lease each.
    """
    broken: dict[int, Holder] = {}  # by fencing token
    awaited: dict[bytes, list[Holder]] = {}
    refusal: DLMError | None = None
    for key, titles in locks.items():
        with called(key, next(iter(titles.values()))):
            for fence in titles:
                await _expire_overdue(self, key, fence or 0)
            for holder in await _holders(self, key):
                if (title := titles.get(holder.fence) or titles.get(None)) is None:
                    continue
                try:
                    if await _ask(self, key, holder):
                        broken[holder.fence] = holder
                    if holder.fence in broken or await _any_has_escaped(self, key, [holder]):
                        awaited.setdefault(key, []).append(holder)
                except PermissionDenied as error:
                    error.args = (f"{title.text} stays with {holder._who_with(NO_NAMES)}: {error}",)
                    refusal = error
    for key, holders in awaited.items():
        with called(key, next(iter(locks[key].values()))):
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
