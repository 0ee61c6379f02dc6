"""The methods that ``Client`` and ``AsyncClient`` have for tries and multi-locks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic

from dlm.client.lock import G, LockAllBase
from dlm.recipes.lock_object import none_if_taken
from dlm.session.deadline import Timeout
from dlm.session.flows import Claims
from dlm.session.handle import H
from dlm.session.handle_group import NameAndMode, merged
from dlm.session.keeping.kept import Keep
from dlm.session.lock_client import LockClient
from dlm.session.requests import WhenNoQuorum
from dlm.types.locks import Mode

__all__ = ["ClientBase"]


class ClientBase(LockClient[H], Generic[H, G]):
    """``G`` is the class of the handles of multi-locks."""

    _multilock: type[LockAllBase[G]]

    async def _try_lock(
        self,
        claims: Claims,
        name: str | bytes,
        mode: Mode | str = Mode.EX,
        *,
        on_lost: Callable[[H, str], object] | None = None,
        keep: Keep = None,
    ) -> H | None:
        """Acquire a lock without waiting for other holders: return its handle, or ``None`` if it is not free.

        Raises what ``acquire`` raises, except ``LockTimeout``.
        """
        return await none_if_taken(self._acquire(claims, name, mode, 0, on_lost=on_lost, keep=keep))

    async def _acquire_all(
        self,
        claims: Claims,
        *names: NameAndMode,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        no_quorum: WhenNoQuorum = "wait",
        on_lost: Callable[[G, str], object] | None = None,
        xid: int | None = None,
        keep: Keep = None,
    ) -> G:
        """Acquire all of these locks at one moment, and return their handles. The arguments are those of ``all``.

        Raises what ``acquire`` raises; the ``name`` of the exception then has all names.
        """
        return await self._multilock(self, merged(names, mode), None, no_quorum, on_lost, xid, keep)._take(
            claims, timeout
        )

    async def _try_all(
        self,
        claims: Claims,
        *names: NameAndMode,
        mode: Mode | str = Mode.EX,
        on_lost: Callable[[G, str], object] | None = None,
        keep: Keep = None,
    ) -> G | None:
        """Acquire all of these locks without waiting for other holders; return ``None`` if one is not free."""
        return await none_if_taken(
            self._acquire_all(claims, *names, mode=mode, timeout=0, on_lost=on_lost, keep=keep)
        )
