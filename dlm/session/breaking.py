"""The clients' method that takes a lock away from its holders."""

from __future__ import annotations

from typing import Any

from dlm.errors import DLMError, NotSupported, PermissionDenied
from dlm.session.connection import RETRY_S
from dlm.session.inspection import show
from dlm.session.lock_client import LockClient
from dlm.types.locks import Holder, Mode
from dlm.types.names import name_bytes, name_text

__all__ = ["break_lock"]

FIRST_PAUSE_S = 0.002
TOO_OLD = "this host's daemon is too old to break locks: upgrade it"


async def break_lock(self: LockClient[Any], name: str | bytes, *, fence: int | None = None) -> tuple[Holder, ...]:
    """Revoke a lock from its current holders, on any node, and wait until it is released.

    Each holder sees its lock as lost with the reason ``broken``, and keeps its other locks. Waiting requests and NL
    locks are not affected. If a holder does not respond, the call takes one lease period, plus the keep time for a
    kept lock. The holder's process continues to run and may still be writing; see :doc:`/docs/break-and-drain`.

    Args:
        name: The name of the lock.
        fence: Revoke only the lock with this fencing token. ``None`` revokes the locks of all holders.

    Returns:
        The holders that lost the lock, or an empty tuple if there were none.

    Raises:
        ~dlm.PermissionDenied: The caller may not break the lock of a different user. The remaining holders still
            lose their locks.
        ~dlm.NotSupported: A daemon is too old to break locks.
        ~dlm.NoQuorum: The node is not in the primary view.
        ~dlm.NotConnected: The daemon is unavailable.
    """
    key = name_bytes(name)
    broken: list[Holder] = []
    refusal: DLMError | None = None
    for holder in await _holders(self, key):
        try:
            if fence in (None, holder.fence) and await _ask(self, key, holder):
                broken.append(holder)
        except (PermissionDenied, NotSupported) as error:
            why = TOO_OLD if getattr(error, "code", "") == "unknown_verb" else error
            error.args = (f"lock {name_text(key)!r} stays with process {holder.pid} of node {holder.node}: {why}",)
            refusal = error
    await _until_released(self, key, broken)
    if refusal is None:
        return tuple(broken)
    if broken:
        refusal.args = (f"{refusal}. It was taken from {len(broken)} of its holders",)
    raise refusal


async def _holders(self: LockClient[Any], name: bytes) -> list[Holder]:
    info = await show(self, name, fresh=True)
    holding = (*(info.holders or ()), *(info.converting or ())) if info else ()
    return [one for one in holding if one.mode is not Mode.NL]


async def _ask(self: LockClient[Any], name: bytes, holder: Holder) -> bool:
    """Begin the break of one lock. False if its holder has released it meanwhile.

    Only a node knows the user of a lock. So a parked one is broken when it has been resumed, or it expires.
    """
    if holder.parked:
        return True
    args = {"name": name, "node": holder.node, "session": holder.session, "h": holder.handle, "fence": holder.fence}
    while (outcome := (await self.call("break", args))["outcome"]) == "again":
        await self.connection.driver().wait(lambda: False, RETRY_S)
    return bool(outcome == "broken") or holder.fence in [
        one.fence for one in await _holders(self, name) if one.kept
    ]


async def _until_released(self: LockClient[Any], name: bytes, broken: list[Holder]) -> None:
    """A kept lock may move before its break has reached the table, so the break is repeated until it is gone.

    A restarted node uses its session numbers again. So only the fencing token identifies a grant.
    """
    by_lock, fences, pause = {_lock_of(one): one for one in broken}, {one.fence for one in broken}, FIRST_PAUSE_S
    while broken:
        is_held = False
        for holder in await _holders(self, name):
            if holder.fence in fences:
                by_lock[_lock_of(holder)], is_held = holder, True
                await _ask(self, name, holder)
            elif (before := by_lock.get(_lock_of(holder))) is not None:  # converted since, or another lock
                is_held |= await _ask(self, name, before)
        if not is_held:
            return
        await self.connection.driver().wait(lambda: False, pause)
        pause = min(2 * pause, RETRY_S)


def _lock_of(holder: Holder) -> tuple[int, int, int, int]:
    return holder.node, holder.pid, holder.session, holder.handle
