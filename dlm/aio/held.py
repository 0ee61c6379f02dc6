"""The lock handles that ``AsyncClient`` returns: those of ``dlm.session.handle``, with methods to be awaited."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any, Self

from dlm.aio.cancel import CancelOnLost
from dlm.errors import LockLost, NotHeld
from dlm.session.any_handle import AnyHandle, LossBase, add_loss
from dlm.session.flows import Flow
from dlm.session.handle import LockHandle
from dlm.session.handle_group import LockHandles
from dlm.types.locks import Mode

__all__ = ["AsyncHandle", "AsyncHeld", "AsyncHeldAll", "AsyncLoss", "OnBlocking", "OnLost"]

OnLost = Callable[["AsyncHeld", str], object]  #: with the reason; may be a coroutine function
OnBlocking = Callable[["AsyncHeld", Mode], object]  #: with the mode that another client asks for; likewise


class AsyncLoss(LossBase):
    """Is set when a lock is lost, like an ``asyncio.Event``, and has the ``reason``; see ``dlm.Loss``."""

    wait = LossBase._wait

    def __await__(self) -> Generator[Any, None, str | None]:
        """Wait until the lock is lost and return the reason; ``None`` if it is released."""
        yield from self.wait().__await__()
        return self.reason


class AsyncHandle(AnyHandle):
    """What a task holds. Any task of the event loop can use it. The end of ``async with`` releases it."""

    @property
    def lost(self) -> AsyncLoss:
        """An event that is set when it is lost. ``await held.lost`` waits for it."""
        return AsyncLoss(self)

    wait_lost = AnyHandle._wait_lost

    def cancel_on_lost(self) -> CancelOnLost:
        """Return a context manager for ``async with``, in the style of ``asyncio.timeout()``.

        When the lock is lost or suspended it cancels the task in the block, and the block raises ``LockLost``.
        """
        return CancelOnLost(self)

    def release(self, wait: bool = False, *, invalidate: bool = False) -> Flow[None]:
        """Release it. This happens when the method is *called*, so a cancelled task cannot keep the lock.

        The arguments are those of ``Held.release``. The call raises ``NotHeld`` the second time; the coroutine
        raises ``LockLost`` if the lock may have been lost.
        """
        self._session.check_process()
        self._session.driver.usable()
        return self._released_by(*self._release(wait, invalidate))

    async def __aenter__(self) -> Self:
        self._begin_block()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if not self.released and not self._session.foreign:
            try:
                await self.release()
            except (LockLost, NotHeld) as lost:
                add_loss(error, lost)


class AsyncHeld(LockHandle, AsyncHandle):
    """The handle of a lock that ``AsyncClient`` acquired. After its release it cannot be used again."""

    wait_valid = LockHandle._wait_valid
    convert = LockHandle._convert

    def tell(self, on_lost: OnLost | None, on_blocking: OnBlocking | None) -> None:
        """Call these in the event loop: ``on_lost`` once, ``on_blocking`` each time. A coroutine is awaited."""
        self._session.watch.add(self, on_lost, on_blocking)

    def give_back(self, invalidate: bool = False) -> tuple[LockLost | None, Future[None]]:
        """Release the lock without a task. Return the loss, if any, and a future that ends when it is free."""
        lost, unlocks = self._release(True, invalidate)
        return lost, asyncio.run_coroutine_threadsafe(self._released_by(None, unlocks), asyncio.get_running_loop())


class AsyncHeldAll(LockHandles[AsyncHeld], AsyncHandle):
    """The locks of one multi-lock, in the order of their names in the request. Each is a handle of its own."""
