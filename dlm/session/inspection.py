"""The clients' methods that show locks, their history and what they wait for. They change nothing."""

from __future__ import annotations

from typing import Any

from dlm.errors import NotHeld
from dlm.session.lock_client import LockClient
from dlm.types.history import HeldAt, NameHistory
from dlm.types.locks import Holder, LockInfo, Mode
from dlm.types.names import name_bytes
from dlm.types.why import Why, Withheld

__all__ = [
    "LS_LIMIT", "contenders", "held_at", "history", "holders", "locked", "ls", "show", "snapshot", "waiting", "why",
]  # fmt: skip

LS_LIMIT = 10_000  #: names


async def show(self: LockClient[Any], name: str | bytes) -> LockInfo | None:
    """Return who holds ``name`` and who waits for it, as this node knows it; ``None`` if nobody does."""
    key = name_bytes(name)
    if (session := self._session) is not None and session.cache.private:  # it did not ask for cached locks
        session.cache.make_room(session.space, (key,))
    try:
        return LockInfo.from_row(await self.call("show", {"name": key}, key))
    except NotHeld:
        return None


async def ls(self: LockClient[Any], prefix: str | bytes = b"", limit: int = LS_LIMIT) -> list[LockInfo]:
    """Return the names that have locks and begin with ``prefix``, as this node knows them, sorted by name.

    The list ends after ``limit`` names.
    """
    if (session := self._session) is not None and session.cache.private:
        session.cache.locks.clear(session.space)
    found: dict[bytes, LockInfo] = {}
    args = {"prefix": name_bytes(prefix), "limit": limit}
    while len(found) < limit:  # a long list comes in several replies
        known = len(found)
        page = [LockInfo.from_row(row) for row in await self.call("ls", args)]
        found.update((row.name, row) for row in page)
        if len(found) == known:
            break
        args = {**args, "after": max(found), "limit": limit - len(found)}
    return [found[name] for name in sorted(found)]


async def holders(self: LockClient[Any], name: str | bytes) -> tuple[Holder, ...] | None:
    """Return the holders of ``name`` in the order of their grants; ``None`` if only another node knows them."""
    info = await show(self, name)
    return () if info is None else info.holders


async def contenders(self: LockClient[Any], name: str | bytes) -> tuple[Holder, ...] | None:
    """Return who waits for ``name``, in order, conversions first; ``None`` if only another node knows."""
    info = await show(self, name)
    if info is None:
        return ()
    return None if info.waiters is None else (info.converting or ()) + info.waiters


async def locked(self: LockClient[Any], name: bytes) -> bool:
    """True if anybody holds ``name`` in a mode other than NL."""
    found = await holders(self, name)
    return found is None or any(holder.mode is not Mode.NL for holder in found)


async def snapshot(self: LockClient[Any]) -> dict[bytes, LockInfo]:
    """Return everything that ``ls`` returns, in a dictionary by name."""
    return {info.name: info for info in await ls(self)}


async def history(
    self: LockClient[Any], name: str | bytes, position: int | None = None, limit: int = 100
) -> NameHistory:
    """Return the last ``limit`` events of ``name`` that this node remembers; see docs/troubleshooting.md.

    With ``position`` later events are left out.
    """
    key = name_bytes(name)
    args = {"name": key, "limit": limit}
    if position is not None:
        args["position"] = position
    return NameHistory.from_answer(await self.call("history", args, key))


async def held_at(self: LockClient[Any], name: str | bytes, position: int) -> HeldAt:
    """Return who held ``name`` at a position of the lock table.

    Raises ``InvalidRequest`` with the code ``position`` if this node does not remember that position, or has
    not reached it.
    """
    key = name_bytes(name)
    args = {"name": key, "position": position}
    return HeldAt.from_answer(await self.call("held_at", args, key))


async def waiting(self: LockClient[Any]) -> list[Withheld]:
    """Return why the node defers replies in this lockspace, the most important reason first.

    Other locks are not among the reasons; ``why`` explains those.
    """
    return [Withheld.from_row(row) for row in await self.call("waiting", {})]


async def why(self: LockClient[Any], name: str | bytes) -> Why:
    """Return who waits for ``name``, for which locks, and what their owners wait for in turn.

    It also has the reasons why the node defers replies. ``print(locks.why(name))`` shows all of it.
    """
    key = name_bytes(name)
    return Why.from_answer(await self.call("why", {"name": key}, key))
