"""The replicated dictionary that ``AsyncClient.dictionary`` returns, and its guarded blocks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from dlm.client.guard import Guard
from vsync.client.statements import ForTasks
from vsync.replicas import async_dictionary

if TYPE_CHECKING:
    from dlm.client.aio.held import AsyncHeld, AsyncHeldAll
    from dlm.client.aio.recipes import AsyncPermit, AsyncTerm


class AsyncGuardedDict(Guard, async_dictionary.AsyncDictCalls, ForTasks):
    """The asyncio version of :class:`~dlm.GuardedDict`. Enter it with ``async with``.

    A write that is cancelled may still be applied, but never after a later holder has entered its block. That
    includes the cancellation by ``cancel_on_lost``, which the program sees as :exc:`~dlm.LockLost`.
    """

    async def __aenter__(self) -> Self:
        await self._enter()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._end()


class AsyncReplicatedDict(async_dictionary.AsyncReplicatedDict):
    """A :class:`vsync.AsyncReplicatedDict` that a lock can guard. :meth:`dlm.AsyncClient.dictionary` returns it."""

    def guarded(
        self, held: AsyncHeld | AsyncHeldAll | AsyncPermit | AsyncTerm, *, timeout: float | None = None
    ) -> AsyncGuardedDict:
        """Return a guarded block for ``async with``, like :meth:`dlm.ReplicatedDict.guarded`."""
        return AsyncGuardedDict(self, held, timeout)
