"""Semaphore, election, barrier and counter for tasks. Their logic and their manuals are in ``dlm.recipes``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Self

from dlm.client.aio.held import AsyncHandle, AsyncHeld, AsyncLoss
from dlm.client.aio.lock import AsyncBlock
from dlm.client.session.flows import Claims, async_call
from dlm.client.session.with_blocks import Entry
from dlm.errors import LockLost
from dlm.recipes.barrier import BarrierBase, Passage
from dlm.recipes.counter import CounterBase
from dlm.recipes.election import ElectionBase, Leader, Leaders, Loop, TermBase, TermEndBase
from dlm.recipes.semaphore import PermitBase, SemaphoreBase
from vsync.flows.flow import Flow


class AsyncPermit(PermitBase[AsyncHeld], AsyncHandle):
    """A permit that was acquired from an :class:`~dlm.AsyncSemaphore`. See :class:`~dlm.Permit`."""


class AsyncSemaphore(SemaphoreBase[AsyncPermit], AsyncBlock[AsyncPermit]):
    """The asyncio version of :class:`~dlm.Semaphore`, returned by :meth:`dlm.AsyncClient.semaphore`."""

    _permit_class = AsyncPermit
    acquire = async_call(SemaphoreBase[AsyncPermit]._acquire)
    try_acquire = async_call(SemaphoreBase[AsyncPermit]._try_acquire)
    holders = SemaphoreBase._holders

    async def _enter(self, claims: Claims) -> AsyncPermit:
        return await self._acquire(claims, self.timeout)


class AsyncBarrier(BarrierBase, AsyncBlock[Passage]):
    """The asyncio version of :class:`~dlm.Barrier`, returned by :meth:`dlm.AsyncClient.barrier`."""

    wait = async_call(BarrierBase._wait)

    async def _enter(self, claims: Claims) -> Passage:
        return await self._arrive(claims, self.timeout)

    async def _exit(self, value: Passage, error: BaseException | None) -> None:
        await self._leave(value, error)


class AsyncCounter(CounterBase, AsyncBlock["AsyncCounter"]):
    """The asyncio version of :class:`~dlm.Counter`, returned by :meth:`dlm.AsyncClient.counter`.

    Read the current value with ``await counter.value``.
    """

    value = property(async_call(CounterBase._read))
    add = async_call(CounterBase._add)
    delete = async_call(CounterBase._delete)

    async def _enter(self, claims: Claims) -> AsyncCounter:
        return self

    async def _exit(self, value: object, error: BaseException | None) -> None:
        pass


class AsyncTermEnd(TermEndBase, AsyncLoss):
    """An event, similar to ``asyncio.Event``, that signals the end of a leader's term.

    Get it from :attr:`dlm.AsyncTerm.lost` or :attr:`dlm.AsyncTerm.ending`. Its ``reason`` says why it is set.
    """

    wait = TermEndBase._wait


class AsyncTerm(TermBase[AsyncHeld], AsyncHandle):
    """One term as the leader of an :class:`~dlm.AsyncElection`.

    This is the asyncio version of :class:`~dlm.Term`. The leader resigns when it leaves the term's ``async with``
    block.
    """

    @property
    def lost(self) -> AsyncTermEnd:
        """An event that is set when the term is over, because leadership was lost or the leader resigned."""
        return AsyncTermEnd(self)

    @property
    def ending(self) -> AsyncTermEnd:
        """An event that is set when the leader should not start any more work.

        It is set whenever ``lost`` is set, and also after :meth:`dlm.AsyncElection.stop`.
        """
        return AsyncTermEnd(self, self._election._stop)

    def resign(self) -> Flow[None]:
        """Step down as the leader. This happens when the method is *called*, not when its result is awaited.

        Resigning twice is not an error.

        Returns:
            A coroutine that completes when the next candidate can lead.

        Raises:
            ~dlm.LockLost: Raised by the coroutine if leadership may already have been lost.
        """
        return self.release()


class AsyncElection(ElectionBase[AsyncTerm]):
    """A candidate in a leader election, returned by :meth:`dlm.AsyncClient.election`.

    This is the asyncio version of :class:`~dlm.Election`. Iterate over it with ``async for`` to campaign repeatedly
    and receive an :class:`~dlm.AsyncTerm` each time this candidate is elected.
    """

    _term_class = AsyncTerm
    campaign = async_call(ElectionBase[AsyncTerm]._campaign)
    resign = ElectionBase._resign
    leader = async_call(ElectionBase._leader)
    candidates = async_call(ElectionBase._candidates)

    def __aiter__(self) -> AsyncIterator[AsyncTerm]:
        """Campaign repeatedly, and yield each term that this candidate wins."""
        return _Terms(self)

    async def changes(self) -> AsyncIterator[Leader | None]:
        """Yield the current leader, and then the new leader after every change.

        Use it with ``async for``. ``None`` means that there is no leader, or that the node is not in the primary
        view. See :meth:`dlm.Election.changes` for the details and the exceptions.
        """
        observer = Leaders(self)
        try:
            while True:
                yield await observer.next()
        finally:
            observer.claims._abandon()


class _Terms:
    """The iterator of ``async for``. A generator would end its term only some time after ``break``."""

    def __init__(self, election: AsyncElection) -> None:
        self._loop = Loop(election)
        self._entry = Entry()
        self._entry.value = None  # until the first term

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncTerm:
        entry = self._entry
        try:
            if entry.value is not None:
                try:
                    await entry.value.resign()
                except LockLost as lost:
                    lost.__traceback__ = (
                        None  # its cycle would keep this iterator, and the next term, after `break`
                    )
            entry.clear()
            term: AsyncTerm | None = await self._loop.next_term(entry)
            entry.value = term
        except BaseException:
            entry._abandon()
            raise
        if term is None:
            raise StopAsyncIteration
        return term

    def __del__(self) -> None:
        with suppress(RuntimeError):  # the loop has ended
            self._entry._abandon()
