"""The lock handles that ``AsyncClient`` returns: those of ``session.handle``, with methods to be awaited."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Self

from dlm.client.aio.cancel import CancelOnLost
from dlm.client.session.any_handle import AnyHandle, LossBase, add_loss
from dlm.client.session.handle import LockHandle
from dlm.client.session.handle_group import LockHandles
from dlm.errors import LockLost, NotHeld
from vsync.client.statements import ForTasks
from vsync.flows.flow import Flow

#: Called with the handle and the reason, or without arguments. It may be a coroutine function.
OnLost = Callable[["AsyncHeld", str], object] | Callable[[], object]


class AsyncLoss(LossBase):
    """An event, similar to ``asyncio.Event``, that is set when a lock is lost or suspended.

    This is the asyncio version of :class:`~dlm.Loss`. Awaiting the event itself, as in ``await held.lost``, returns
    the reason for the loss, or ``None`` if the lock is released first.
    """

    wait = LossBase._wait

    def __await__(self) -> Generator[Any, None, str | None]:
        """Wait until the lock is lost and return the reason; ``None`` if it is released."""
        yield from self.wait().__await__()
        return self.reason


class AsyncHandle(AnyHandle, ForTasks):
    """What a task holds. Any task of the event loop can use it. The end of ``async with`` releases it."""

    @property
    def lost(self) -> AsyncLoss:
        """An event that is set when a lock of this handle is lost or suspended. Wait with ``await held.lost``."""
        return AsyncLoss(self)

    wait_lost = AnyHandle._wait_lost
    wait_valid = AnyHandle._wait_valid

    def cancel_on_lost(self) -> CancelOnLost:
        """Return an asynchronous context manager that cancels its block if the lock is lost or suspended.

        The block then raises :exc:`~dlm.LockLost`, in the same way that ``asyncio.timeout()`` raises
        ``TimeoutError``. Leaving the block does not release the lock.
        """
        return CancelOnLost(self)

    def release(self, wait: bool = False, *, invalidate: bool = False) -> Flow[None]:
        """Release the lock or locks of this handle.

        For the term of an election, this method behaves like ``resign()`` instead, and ignores its arguments.

        The release happens when the method is *called*, not when its result is awaited, so a cancelled task cannot
        keep the lock by accident. See :meth:`dlm.Held.release` for ``wait`` and ``invalidate``.

        Returns:
            A coroutine. Await it to learn of a loss and, with ``wait=True``, to wait until the lock is free.

        Raises:
            ~dlm.NotHeld: The handle was already released.
            ~dlm.ForkedProcess: The handle belongs to the parent process.
            RuntimeError: The lock was acquired in a different event loop.
            ~dlm.LockLost: Raised by the coroutine if the lock was lost or suspended, or if the program has seen it
                invalid and ``wait_valid`` has not succeeded since.
            ~dlm.InvalidRequest: Raised by the coroutine if ``wait`` is true and a node had no memory for the value.
            ~dlm.NotConnected: Raised by the coroutine if ``wait`` is true and it is unknown whether the value block
                was written.
        """
        self._session.check_process()
        self._session.driver.usable()
        if self._release_inner is not None and self._release_inner(invalidate):
            return self._released_by(None, ())
        lost, unlocks = self._release_work(wait, invalidate)
        if self._session.channel.remote:
            self._push_out()
        return self._released_by(lost, unlocks)

    async def __aenter__(self) -> Self:
        self._begin_block()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._session.foreign:
            return
        if not self.released:
            if self._leave_nested(error):
                await self._exit_inner(error)
                return
            if error is not None:
                self._discard_value()
            elif self._needs_verdict():
                await self._wait_at_end_of_block()
        if not self.released:  # by the body, or by another task
            try:
                await (self._release_large_value() if self._writes_large_value() else self.release())
            except (LockLost, NotHeld) as lost:
                add_loss(error, lost)
        elif error is None and self._is_doubted:
            raise self._interruption()

    async def _exit_with_client(self, error: BaseException | None) -> None:
        await self.__aexit__(None, error, None)

    async def _exit_inner(self, error: BaseException | None) -> None:
        """End an inner block of a reentrant lock."""
        if error is None:
            if self._needs_verdict():
                await self._wait_at_end_of_block(is_inner=True)
            self._require_finished()


class AsyncHeld(LockHandle, AsyncHandle):
    """The handle of a lock that was granted to an :class:`~dlm.AsyncClient`.

    Any task in the event loop that acquired the lock may use the handle. It is also an asynchronous context manager
    that releases the lock on exit. A released handle cannot be used again.
    """

    convert = LockHandle._convert


class AsyncHeldAll(LockHandles[AsyncHeld], AsyncHandle):
    """The handles of several locks that were acquired atomically, for example with :meth:`dlm.AsyncClient.all`.

    This is the asyncio version of :class:`~dlm.HeldAll`. It is a sequence of :class:`~dlm.AsyncHeld` objects, in
    the order of the names in the request, and can also be indexed by name.
    """
