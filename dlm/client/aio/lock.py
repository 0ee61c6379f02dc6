"""Lock objects for tasks: what ``AsyncClient.lock`` and ``AsyncClient.all`` return."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Generic, Literal, Self, TypeVar, overload

from dlm.client.aio.cancel import CancelOnLost, raise_loss
from dlm.client.aio.held import AsyncHandle, AsyncHeld, AsyncHeldAll
from dlm.client.lock import LockAllBase
from dlm.client.session.flows import Claims, async_call
from dlm.client.session.owners.callers import Caller
from dlm.client.session.owners.surroundings import running_loop, running_task
from dlm.client.session.with_blocks import Entry, expect_entry, pop_entry, take_expectation
from dlm.recipes.eager import intercepted
from dlm.recipes.lock_object import LockObject, NamedLock
from dlm.recipes.reentrant import ReentrantBase
from vsync.client.statements import ForTasks
from vsync.flows.deadline import Timeout
from vsync.flows.flow import Flow
from vsync.helpers.cpython import get_frame

T = TypeVar("T")
A = TypeVar("A", bound=AsyncHandle)


class _AsyncExit:
    """The ``__aexit__`` of a block. Each look-up returns a new function, for the entry that follows it."""

    def __get__(self, block: AsyncBlock[Any] | None, owner: Any = None) -> Any:
        expected = expect_entry(get_frame(1))

        async def __aexit__(
            self: AsyncBlock[Any], kind: object, error: BaseException | None, trace: object
        ) -> None:
            await self._exit_expected(error, expected)

        return __aexit__.__get__(block, owner)


class AsyncBlock(ForTasks, ABC, Generic[T]):
    """A context manager for tasks. It needs no keeper, as a cancellation arrives only where a task waits."""

    _cancels = False

    def _cancelling(self, on_lost: bool) -> Self:
        """Say whether a loss cancels the task in the block, and return the object."""
        self._cancels = on_lost
        return self

    @abstractmethod
    async def _enter(self, claims: Claims) -> T:
        """Take what the block needs, and return it."""

    def _exit(self, value: Any, error: BaseException | None) -> Flow[None]:
        """Give it back. ``error`` is what the block has raised."""
        leaving: Flow[None] = value.__aexit__(None, error, None)
        return leaving

    def _exit_entry(self, entry: Entry, error: BaseException | None) -> Flow[None]:
        """End one pass through the block. Override this if ``_exit`` would need the claims."""
        return self._exit(entry.value[0], error)

    async def __aenter__(self) -> T:
        entry = Entry()
        take_expectation(get_frame(1)).append(entry)
        try:
            entry.caller = Caller()
            value = await self._enter(entry)
            guard = CancelOnLost(value) if self._cancels and isinstance(value, AsyncHandle) else None
            if guard is not None:
                guard._start()
            entry.value = value, guard
            vars(self).setdefault("_entries", []).append(entry)
            return value
        except BaseException:
            entry._abandon()
            raise

    if TYPE_CHECKING:

        async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None: ...

    else:
        __aexit__ = _AsyncExit()

    async def _exit_expected(self, error: BaseException | None, expected: Sequence[Entry]) -> None:
        entry = pop_entry(self, expected)
        _, guard = entry.value
        try:
            lost, ours = guard._stop(error) if guard else (None, False)
            await self._exit_entry(entry, lost or error)
        except BaseException:
            entry._abandon()
            raise
        if guard is not None:
            raise_loss(lost, ours, error)


def _for_calling_task(method: Callable[..., Flow[Any]], lock: LockObject[Any], /, *args: Any, **kwargs: Any) -> Any:
    """Give an acquisition to the task that calls ``acquire``, even if another one runs it.

    In Python 3.11, ``asyncio.wait_for`` makes a task for the call, and may cancel it before its first step.
    A call that is passed to another event loop stays with the task there, because only that loop can release it.
    """
    if running_task() is None:
        return method(lock, *args, **kwargs)
    reference, caller, loop = lock._add_acquirer(), Caller(), running_loop()

    async def acquire() -> Any:
        held = await method(lock, *args, **kwargs)
        note = lock._acquired.get(id(held))
        if note is not None and note.is_handed_over and running_loop() is loop:
            note.acquirer, note.caller = reference, caller
        return held

    return acquire()


class AsyncLockObject(LockObject[A], AsyncBlock[A]):
    """The methods of a lock object for tasks. ``cancel_on_lost`` applies only to ``async with``."""

    if TYPE_CHECKING:

        @overload
        async def acquire(self, blocking: Literal[True] = True, timeout: Timeout = ...) -> A: ...
        @overload
        async def acquire(self, blocking: bool, timeout: Timeout = ...) -> A | None: ...
        async def acquire(self, blocking: bool = True, timeout: Timeout = ...) -> A | None: ...

    else:
        acquire = intercepted(async_call(LockObject._acquire), _for_calling_task)

    def release(self) -> Awaitable[None]:
        """Undo one call of ``acquire()``. This takes effect immediately, so awaiting the result is optional.

        The rules of :meth:`dlm.Lock.release` apply. Under ``asyncio.wait_for``, an acquisition belongs to the task
        that has called ``acquire()``.

        Raises:
            ~dlm.NotHeld: This task's last acquisition has failed or is already released, or nobody has acquired the
                lock.
            ~dlm.InvalidRequest: This task has not acquired the lock, and several others have.
            ~dlm.LockLost: The lock was lost or suspended, or the program has seen it invalid and ``wait_valid`` has
                not succeeded since.
        """
        if (held := self._due()) is not None:
            held._session.check_process()
            held._session.driver.usable()
            lost, _ = held._release_work(False, False)
            if held._session.channel.remote:
                held._push_out()
            if lost is not None:
                raise lost
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    async def locked(self) -> bool:
        """Return whether any client in the cluster holds a name of this lock object in a mode other than NL.

        Raises:
            ~dlm.NoQuorum: The node is not in the primary view.
        """
        return await self._locked()

    def _enter(self, claims: Claims) -> Flow[A]:
        self._note_block(claims.caller.task)  # type: ignore[attr-defined]  # those of a block are an ``Entry``
        return self._take(claims, self.timeout)


class AsyncLock(NamedLock[AsyncHeld], AsyncLockObject[AsyncHeld]):
    """A reusable lock object with a name, a mode and a timeout, returned by :meth:`dlm.AsyncClient.lock`.

    This is the asyncio version of :class:`~dlm.Lock`. Use it with ``async with``, or call ``acquire()`` and
    ``release()``.
    """

    holders = NamedLock._holders
    contenders = NamedLock._contenders


class AsyncReentrantLock(ReentrantBase[AsyncHeld], AsyncLock):
    """A lock object that the task holding it may acquire again.

    This is the asyncio version of :class:`~dlm.ReentrantLock`. To create it, pass ``reentrant=True`` to
    :meth:`dlm.AsyncClient.lock`. Use it only for calls that are nested inside the holder's block.
    """

    async def _exit_entry(self, entry: Entry, error: BaseException | None) -> None:
        held, is_last = self._end_block(entry, error)
        await (self._exit(held, error) if is_last else held._exit_inner(error))


class AsyncLockAll(LockAllBase[AsyncHeldAll], AsyncLockObject[AsyncHeldAll]):
    """A reusable lock object that acquires several locks atomically, returned by :meth:`dlm.AsyncClient.all`.

    This is the asyncio version of :class:`~dlm.LockAll`.
    """

    _handle_class = AsyncHeldAll
