"""Takes locks away from their holders. ``dlm.recipes.by_name`` decides which locks a name stands for."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from dlm.errors import DLMError, PermissionDenied
from dlm.session.core.dialer import RETRY_S
from dlm.session.inspection import show
from dlm.session.lock_client import LockClient
from dlm.types.locks import Holder, Mode
from dlm.types.names import NO_NAMES, name_text

FIRST_PAUSE_S = 0.002


async def take_away(self: LockClient[Any], locks: Iterable[tuple[bytes, int | None]]) -> tuple[Holder, ...]:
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
                error.args = (f"lock {name_text(key)!r} stays with {holder.who_with(NO_NAMES)}: {error}",)
                refusal = error
    for key, holders in awaited.items():
        await _until_released(self, key, holders, broken)
    if refusal is None:
        return tuple(broken.values())
    if broken:
        refusal.args = (f"{refusal}. It was taken from {len(broken)} of its holders",)
    raise refusal


async def _holders(self: LockClient[Any], name: bytes) -> list[Holder]:
    info = await show(self, name, fresh=True)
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
    while (outcome := (await self.call("break", args))["outcome"]) == "again":
        await self.connection.driver().wait(lambda: False, RETRY_S)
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
        await self.connection.driver().wait(lambda: False, pause)
        pause = min(2 * pause, RETRY_S)


def _lock_of(holder: Holder) -> tuple[int, int, int, int]:
    return holder.node, holder.pid, holder.session, holder.handle
