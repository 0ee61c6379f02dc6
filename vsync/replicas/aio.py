"""A copy of a replicated state for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Self

from vsync.client.aio import AsyncClient, AsyncGroup, Embedded, LoopConnection
from vsync.client.inbox import Inbox
from vsync.client.session_groups import FINISH_S
from vsync.errors import VsyncError
from vsync.flows.loop import CancellableFuture, LoopDriver
from vsync.helpers.timeouts import seconds_to_wait
from vsync.replicas.base import BaseReplica, result_of
from vsync.replicas.driver.environment import Event, ProcessRuntime
from vsync.replicas.driver.flows import Driver
from vsync.replicas.driver.steps import Calls
from vsync.replicas.importing import SnapshotPath
from vsync.replicas.link import Machine

TURN_S = 0.005  #: after handling events for so long, the replica lets other tasks run


class _Answer(CancellableFuture):
    """The result of a submitted write."""

    def settle(self, result: Any, error: Exception | None) -> None:
        self.on_cancel = None  # it holds the write
        if isinstance(error, StopIteration):  # a future cannot carry it
            cause, error = error, RuntimeError("apply raised StopIteration")
            error.__cause__ = cause
        if not self.done() and not self.get_loop().is_closed():
            self.set_result(result) if error is None else self.set_exception(error)


class _LoopRuntime(LoopDriver, ProcessRuntime):
    """Its waits suspend the calling task."""

    cancellation = (asyncio.CancelledError,)

    def __init__(self) -> None:
        super().__init__()
        self.tasks: list[asyncio.Task[object]] = []  #: the loop itself has only weak references to them
        self._turn_ends = 0.0
        self._is_drained = False  #: the last ``take`` has found no event, so no batch of messages is half read

    def start(self, flow: Coroutine[Any, Any, object]) -> None:
        self.tasks.append(self._loop.create_task(flow, name="vsync-replica"))

    async def take(self, inbox: Inbox, timeout: float | None) -> Event | None:
        if self._is_drained and not inbox._has_events():
            await self.wait(inbox._has_events, timeout, inbox._arrived)
            self._turn_ends = self.now() + TURN_S
        elif self.now() >= self._turn_ends:
            await asyncio.sleep(0)
            self._turn_ends = self.now() + TURN_S
        event = inbox._take(0)
        self._is_drained = event is None
        return event


class AsyncReplica(BaseReplica):
    """The asyncio version of :class:`~vsync.Replica`. Open it with ``async with``.

    ``client`` is an :class:`~vsync.AsyncClient` or an embedded :class:`~vsync.Node`. The other arguments are those
    of :class:`~vsync.Replica`. A task calls ``apply``, ``save`` and ``load``, which must be plain functions, not
    coroutine functions. If ``apply`` raises ``StopIteration``, the writer gets a ``RuntimeError``.

    Cancelling a write withdraws it. However, a write that has already left this program may still be applied, at
    most once. If a shutdown cancels all tasks, as ``asyncio.run`` does, the replica finishes its writes.
    """

    def __init__(
        self,
        client: AsyncClient | Embedded,
        name: str,
        *,
        apply: Callable[[bytes], Any],
        save: Callable[[], bytes | Iterable[bytes]],
        load: Callable[[bytes], object],
        permissions: int | None = None,
        reconnect: bool = True,
        version: int = 0,
        snapshot: SnapshotPath = None,
    ) -> None:
        if not isinstance(client, AsyncClient | Embedded | LoopConnection):
            raise TypeError(f"expected a vsync.AsyncClient or a vsync.Node, not {type(client).__name__}")
        super().__init__(name, Machine(apply, save, load), permissions, reconnect, version, snapshot)
        self._client = client

    async def open(self) -> Self:
        """Join the group, and return this replica. ``async with`` calls this method for you.

        It waits for the daemon like the constructor of :class:`~vsync.Replica`.
        It raises the exceptions of :meth:`vsync.AsyncClient.join`, and :exc:`~vsync.VsyncError` if the replica has
        been opened before. With ``snapshot``, it also raises those of :class:`~vsync.Replica` for that file.
        """
        if self._running is not None:
            raise VsyncError("a replica can be opened only once; create a new one")
        runtime = _LoopRuntime()
        shared = self._client._connection if isinstance(self._client, AsyncClient) else None
        await self._open(self._client, shared, LoopConnection, AsyncGroup, runtime)
        runtime.tasks[0].add_done_callback(partial(_stop_if_never_started, self._driver))
        return self

    async def write(
        self, data: bytes, timeout: float | None = None, *, version: int = 0, shrinks: bool = False
    ) -> Any:
        """Apply a write at all members and return its result, like :meth:`vsync.Replica.write`."""
        return result_of(await self._write(data, timeout, version, shrinks))

    def submit(self, data: bytes, *, version: int = 0, shrinks: bool = False) -> asyncio.Future[Any]:
        """Start a write, like :meth:`vsync.Replica.submit`. Cancelling the returned future withdraws the write."""
        future = _Answer(loop=asyncio.get_running_loop())
        call = self._calls.start(Calls.checked(data), future.settle, version, is_submitted=True, shrinks=shrinks)
        future.on_cancel = call.give_up
        return future

    async def sync(self, timeout: float | None = None) -> None:
        """Wait until this copy contains every confirmed write, like :meth:`vsync.Replica.sync`."""
        await self._sync(timeout)

    async def resume(self, timeout: float | None = None) -> None:
        """Continue from the best available copy after a loss, like :meth:`vsync.Replica.resume`."""
        await self._resume(timeout)

    async def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Finish the submitted writes and leave, like :meth:`vsync.Replica.close`."""
        seconds = seconds_to_wait(timeout)
        if self._running is not None:
            await self._running.close(seconds)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, kind: object, *_: object) -> None:
        with contextlib.suppress(*([VsyncError, TimeoutError] if kind else [])):
            await self.close()


def _stop_if_never_started(driver: Driver, _: object) -> None:
    """A task that is cancelled before its first turn runs none of its code."""
    if not driver.ended.settled:
        driver.stop(asyncio.CancelledError())
        driver.ended.settle(None, None)
