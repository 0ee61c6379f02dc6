"""A copy of a replicated state for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Self

from vsync.client.aio import AsyncClient, AsyncGroup, Embedded, until
from vsync.client.attributes import assignable_property
from vsync.client.session_groups import FINISH_S
from vsync.errors import Diverged, NotMember, VsyncError
from vsync.helpers.timeouts import seconds_to_wait
from vsync.replication.copy import Machine
from vsync.replication.driver.calls import Calls, check_version, plain
from vsync.replication.driver.succession import WAIT_S
from vsync.replication.outbox import Call
from vsync.types import REPLICA_DATA

__all__ = ["AsyncReplica"]

TURN_S = 0.005  #: after handling events for so long, the replica lets other tasks run


class _Answer(asyncio.Future[Any]):
    """The result of a call."""

    call: Call

    def cancel(self, msg: Any = None) -> bool:
        """Withdraw the call now. The replica's task could send it before a callback of this future runs."""
        self.call.given_up = True
        return super().cancel(msg)

    def settle(self, result: Any, error: Exception | None) -> None:
        if isinstance(error, StopIteration):  # a future cannot carry it
            cause, error = error, RuntimeError("apply raised StopIteration")
            error.__cause__ = cause
        if not self.done():
            self.set_result(result) if error is None else self.set_exception(error)


class AsyncReplica:
    """The asyncio version of :class:`~vsync.Replica`. Open it with ``async with``.

    ``client`` is an :class:`~vsync.AsyncClient` or an embedded :class:`~vsync.Node`. The other arguments are those
    of :class:`~vsync.Replica`. A task calls ``apply``, ``save`` and ``load``, which must be plain functions, not
    coroutine functions. If ``apply`` raises ``StopIteration``, the writer gets a ``RuntimeError``.

    Cancelling a write withdraws it. However, a write that has already left this program may still be applied, at
    most once.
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
    ) -> None:
        plain(apply=apply, save=save, load=load)
        check_version(version)
        self.name = name  #: The name of the process group.
        self._client = client
        self._permissions, self._reconnect, self._version = permissions, reconnect, version
        self._machine = Machine(apply, save, load)
        self._running: tuple[Calls[AsyncGroup], asyncio.Task[None]] | None = None

    async def open(self) -> Self:
        """Join the group, and return this replica. ``async with`` calls this method for you.

        It raises the exceptions of :meth:`vsync.AsyncClient.join`, and :exc:`~vsync.VsyncError` if the replica has
        been opened before.
        """
        if self._running is not None:
            raise VsyncError("a replica can be opened only once; create a new one")
        async with contextlib.AsyncExitStack() as owned:
            client, permissions = self._client, self._permissions
            if isinstance(client, Embedded):
                client = await owned.enter_async_context(AsyncClient(client))
            group = await client.join(self.name, REPLICA_DATA, permissions=permissions)
            calls = Calls(
                group,
                self._machine,
                client.redial,
                permissions=permissions,
                reconnect=self._reconnect,
                version=self._version,
                post=partial(_post, asyncio.get_running_loop()),
            )
            self._running = calls, asyncio.create_task(_run(calls, owned.pop_all()), name="vsync-replica")
        return self

    @property
    def generation(self) -> str:
        """The identifier of the state's generation. See :attr:`vsync.Replica.generation`."""
        return self._running[0].member.copy.generation if self._running else ""

    @assignable_property
    def handed_over(self) -> bool | None:
        """Whether closing left the state with another member. See :attr:`vsync.Replica.handed_over`."""
        return self._calls.handed_over if self._running else None

    @assignable_property
    def current(self) -> bool:
        """Whether this copy is following the writes. See :attr:`vsync.Replica.current`."""
        return self._running is not None and self._calls.current

    @assignable_property
    def common_version(self) -> int:
        """The lowest ``version`` among the connected members, or 0 before the replica is opened."""
        return self._calls.member.common_version if self._running else 0

    def check(self) -> None:
        """Raise :exc:`~vsync.Diverged` if this copy is known to differ from the others."""
        if self._running is not None and self._calls.diverged:
            raise Diverged(self._calls.diverged)

    async def write(self, data: bytes, timeout: float | None = None, *, version: int = 0) -> Any:
        """Apply a write at all members and return its result, like :meth:`vsync.Replica.write`."""
        return await self._call(Calls.checked(data), timeout, version)

    def submit(self, data: bytes, *, version: int = 0) -> asyncio.Future[Any]:
        """Start a write, like :meth:`vsync.Replica.submit`. Cancelling the returned future withdraws the write."""
        return self._start(Calls.checked(data), version, has_timeout=False)

    async def sync(self, timeout: float | None = None) -> None:
        """Wait until this copy contains every confirmed write, like :meth:`vsync.Replica.sync`."""
        await self._call(None, timeout)

    async def resume(self, timeout: float | None = None) -> None:
        """Continue from the best available copy after a loss, like :meth:`vsync.Replica.resume`."""
        member = self._calls.member
        member.resuming = not member.active
        try:
            await self.sync(timeout)
        finally:
            member.resuming = False

    async def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Hand over the state and leave the group, like :meth:`vsync.Replica.close`."""
        seconds = seconds_to_wait(timeout)
        if self._running is None:
            return
        calls, task = self._running
        try:
            if calls.error is None and calls.member.outbox.has_writes():
                await self.sync(FINISH_S)
            calls.begin_hand_over()
            answers = -1
            while not calls.may_leave() and answers != calls.member.answers:
                answers = calls.member.answers
                await until(calls.may_leave, seconds, calls.stepped)
        finally:
            calls.begin_leaving()
            calls.group.start_leaving()
            await asyncio.wait([task], timeout=FINISH_S)

    @property
    def _calls(self) -> Calls[AsyncGroup]:
        if self._running is None:
            raise NotMember(
                f"the replica of {self.name!r} is not open: use it in `async with`, or await its open()"
            )
        return self._running[0]

    def _start(self, data: bytes | None, version: int, has_timeout: bool) -> _Answer:
        future = _Answer(loop=asyncio.get_running_loop())
        future.call = self._calls.start(data, future.settle, version, has_timeout)
        return future

    async def _call(self, data: bytes | None, timeout: float | None, version: int = 0) -> Any:
        seconds, busy = seconds_to_wait(timeout), self._calls.busy_s()
        future, limit = self._start(data, version, seconds is not None), asyncio.timeout(seconds)
        try:
            async with limit:
                return await future
        except TimeoutError:
            if limit.expired():
                raise self._calls.timed_out(seconds or 0, busy) from None
            raise

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, kind: object, *_: object) -> None:
        with contextlib.suppress(*([VsyncError, TimeoutError] if kind else [])):
            await self.close()


def _post(loop: asyncio.AbstractEventLoop, function: Callable[[], None]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(function)


async def _run(calls: Calls[AsyncGroup], owned: contextlib.AsyncExitStack) -> None:
    """Drive the member. ``owned`` closes the session that was opened for this replica, if any."""
    try:
        while not calls.succession.may_step():
            await asyncio.sleep(WAIT_S)
        while True:
            turn_ends = time.monotonic() + TURN_S
            while (had_event := calls.step(wait=False)) and time.monotonic() < turn_ends:
                pass
            if had_event:
                await asyncio.sleep(0)
            else:
                await until(calls.inbox.has_events, calls.patience(), calls.inbox.arrived)
    except BaseException as cause:
        calls.end(cause)
        calls.group.start_leaving()
        if not isinstance(cause, Exception):
            raise
    finally:
        await owned.aclose()
