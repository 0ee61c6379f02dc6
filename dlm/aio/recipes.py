"""Semaphore, election, barrier and counter for tasks. Their logic and their manuals are in ``dlm.recipes``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Self

from dlm.aio.held import AsyncHandle, AsyncHeld, AsyncLoss
from dlm.aio.lock import AsyncBlock
from dlm.errors import LockLost
from dlm.recipes.barrier import BarrierBase, Passage
from dlm.recipes.counter import CounterBase
from dlm.recipes.election import ElectionBase, Leader, Observer, TermBase, TermEndBase
from dlm.recipes.semaphore import PermitBase, SemaphoreBase
from dlm.session.blocks import Entry
from dlm.session.flows import Claims, Flow, async_call

__all__ = [
    "AsyncBarrier", "AsyncCounter", "AsyncElection", "AsyncPermit", "AsyncSemaphore", "AsyncTerm", "AsyncTermEnd",
]  # fmt: skip


class AsyncPermit(PermitBase[AsyncHeld], AsyncHandle):
    """One permit that ``AsyncSemaphore`` acquired."""


class AsyncSemaphore(SemaphoreBase[AsyncPermit], AsyncBlock[AsyncPermit]):
    """A semaphore for tasks; see ``dlm.Semaphore``."""

    permit_class = AsyncPermit
    acquire = async_call(SemaphoreBase[AsyncPermit]._acquire)
    try_acquire = async_call(SemaphoreBase[AsyncPermit]._try_acquire)
    holders = SemaphoreBase._holders

    async def _enter(self, claims: Claims) -> AsyncPermit:
        return await self._acquire(claims, self.timeout)


class AsyncBarrier(BarrierBase, AsyncBlock[Passage]):
    """A barrier for tasks; see ``dlm.Barrier``."""

    wait = async_call(BarrierBase._wait)

    async def _enter(self, claims: Claims) -> Passage:
        return await self._arrive(claims, self.timeout)

    async def _exit(self, value: Passage, error: BaseException | None) -> None:
        await self._leave(value, error)


class AsyncCounter(CounterBase, AsyncBlock["AsyncCounter"]):
    """A counter for tasks; see ``dlm.Counter``. ``await counter.value`` reads it."""

    value = property(async_call(CounterBase._read))
    add = async_call(CounterBase._add)

    async def _enter(self, claims: Claims) -> AsyncCounter:
        return await self._open(claims)

    async def _exit(self, value: object, error: BaseException | None) -> None:
        self.abandon()


class AsyncTermEnd(TermEndBase, AsyncLoss):
    """The event ``lost`` or ``ending`` of a term. It is like an ``asyncio.Event``, and has the ``reason``."""

    wait = TermEndBase._wait


class AsyncTerm(TermBase[AsyncHeld], AsyncHandle):
    """One term as the leader, won by ``AsyncElection``. The end of ``async with`` resigns."""

    @property
    def lost(self) -> AsyncTermEnd:
        """Is set when the term is over, lost or resigned."""
        return AsyncTermEnd(self)

    @property
    def ending(self) -> AsyncTermEnd:
        """Is set when the leader should start no more work: like ``lost``, and also after ``stop()``."""
        return AsyncTermEnd(self, self._election._stop)

    def resign(self) -> Flow[None]:
        """Step down when this is *called*; the coroutine does the rest of ``Term.resign``."""
        return self.release()


class AsyncElection(ElectionBase[AsyncTerm]):
    """A candidate for tasks, used with ``async for``; see ``dlm.Election``."""

    term_class = AsyncTerm
    campaign = async_call(ElectionBase[AsyncTerm]._campaign)
    resign = ElectionBase._resign
    leader = async_call(ElectionBase._leader)
    candidates = async_call(ElectionBase._candidates)

    def __aiter__(self) -> AsyncIterator[AsyncTerm]:
        """Campaign again and again, and give the terms of this candidate."""
        return _Terms(self)

    async def changes(self) -> AsyncIterator[Leader | None]:
        """Give the leader now, then after every change; see ``Election.changes``."""
        observer = Observer(self)
        try:
            while True:
                yield await observer.next()
        finally:
            observer.claims.abandon()


class _Terms:
    """The iterator of ``async for``. A generator would end its term only some time after ``break``."""

    def __init__(self, election: AsyncElection) -> None:
        self._election = election
        self._resigned = election._resigned
        self._entry = Entry()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncTerm:
        entry = self._entry
        try:
            if entry.value is not None:
                with suppress(LockLost):
                    await entry.value.resign()
            entry.clear()
            term = entry.value = await self._election._next_term(entry, self._resigned)
        except BaseException:
            entry.abandon()
            raise
        if term is None:
            raise StopAsyncIteration
        return term

    def __del__(self) -> None:
        with suppress(RuntimeError):  # the loop has ended
            self._entry.abandon()
