"""``CancelOnLost`` cancels a task when its lock is lost, as ``asyncio.timeout()`` does when the time is up."""

from __future__ import annotations

import asyncio
from typing import Any

from dlm.client.session.any_handle import AnyHandle, add_loss
from dlm.client.session.callbacks import Subscription
from dlm.errors import LockLost


class CancelOnLost:
    """An asynchronous context manager that cancels the task in its block if a lock is lost or suspended.

    Create it with :meth:`dlm.AsyncHeld.cancel_on_lost`. When the resulting ``CancelledError`` leaves the block, it
    is replaced by :exc:`~dlm.LockLost`. If other code has also cancelled the task, the ``CancelledError``
    propagates instead. Entering the same object twice raises ``RuntimeError``.
    """

    def __init__(self, held: AnyHandle) -> None:
        self._session = held._session
        self._held = held
        self._task: asyncio.Task[Any] | None = None
        self._cancelling = 0  #: how many cancellations were requested before the block
        self._entry: Subscription | None = None
        self._lost: LockLost | None = None

    def _start(self) -> None:
        """Begin the block, in the running task."""
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("cancel_on_lost must be used inside an asyncio task")
        if self._task is not None:
            raise RuntimeError("this context manager can be entered only once")
        self._task, self._cancelling = task, task.cancelling()
        self._entry = self._session.watch.add(self._held, self._on_lost)

    def _on_lost(self, held: AnyHandle, reason: str) -> None:
        """Cancel the task. The event loop calls this, so the task is waiting somewhere and is interrupted there."""
        assert self._task is not None
        self._lost = self._held._interruption()  # even if the lease is back, because the look has been recorded
        self._task.cancel()

    def _stop(self, error: BaseException | None) -> tuple[LockLost | None, bool]:
        """End the block. Return the loss, if there was one, and whether ``error`` is only our cancellation."""
        if self._entry is not None:
            self._session.watch.remove(self._entry)
        if self._lost is None or self._task is None:
            return None, False
        ours = self._task.uncancel() <= self._cancelling
        return self._lost, ours and isinstance(error, asyncio.CancelledError)

    async def __aenter__(self) -> None:
        self._start()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        lost, ours = self._stop(error)
        raise_loss(lost, ours, error)


def raise_loss(lost: LockLost | None, ours: bool, error: BaseException | None) -> None:
    """Raise the loss. If the block has raised an exception of its own, add the loss to that as a note."""
    if lost is None:
        return
    if ours:
        raise lost from error
    add_loss(error, lost)
