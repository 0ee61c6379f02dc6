"""A copy of a replicated state for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Self

from vsync.client.aio import AsyncClient, AsyncGroup, until
from vsync.client.inbox import Ended
from vsync.client.session_groups import FINISH_S
from vsync.errors import NotMember, VsyncError
from vsync.helpers.timeouts import seconds_to_wait
from vsync.replication.calls import Calls, plain
from vsync.replication.copy import Machine
from vsync.types import REPLICA_DATA

__all__ = ["AsyncReplica"]

EVENTS_AT_ONCE = 64  #: then other tasks have their turn


class AsyncReplica:
    """As ``Replica``, in ``async with``. A task calls the three functions, which are no coroutines.

    A write that is cancelled may still be done, once.
    """

    def __init__(
        self,
        client: AsyncClient,
        name: str,
        *,
        apply: Callable[[bytes], Any],
        save: Callable[[], bytes | Iterable[bytes]],
        load: Callable[[bytes], object],
        permissions: int | None = None,
    ) -> None:
        plain(apply=apply, save=save, load=load)
        self.name = name
        self._join = partial(client.join, name, REPLICA_DATA, permissions=permissions)
        self._machine = Machine(apply, save, load)
        self._running: tuple[Calls, asyncio.Task[None]] | None = None

    async def open(self) -> Self:
        """Join the group, as ``async with`` does. Raises as ``AsyncClient.join``."""
        if self._running is not None:
            raise VsyncError("a replica can be opened once; make another one")
        group = await self._join()
        calls = Calls(group, self._machine)
        self._running = calls, asyncio.create_task(_run(calls, group), name="vsync-replica")
        return self

    @property
    def generation(self) -> str:
        """As ``Replica.generation``."""
        return self._running[0].member.copy.generation if self._running else ""

    async def write(self, data: bytes, timeout: float | None = None) -> Any:
        """As ``Replica.write``."""
        return await self._call(Calls.checked(data), timeout)

    def submit(self, data: bytes) -> asyncio.Future[Any]:
        """As ``Replica.submit``."""
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._calls.start(Calls.checked(data), partial(_settle, future))
        return future

    async def sync(self, timeout: float | None = None) -> None:
        """As ``Replica.sync``."""
        await self._call(None, timeout)

    async def resume(self, timeout: float | None = None) -> None:
        """As ``Replica.resume``."""
        member = self._calls.member
        member.resuming = not member.active
        try:
            await self.sync(timeout)
        finally:
            member.resuming = False

    async def close(self) -> None:
        """As ``Replica.close``."""
        if self._running is None:
            return
        calls, task = self._running
        try:
            if calls.error is None and calls.member.outbox.has_writes():
                await self.sync(FINISH_S)
            done, answers = calls.handed_over(), -1
            while answers != (answers := calls.member.answers) and not await until(done, FINISH_S, calls.stepped):
                pass
        finally:
            assert isinstance(calls.group, AsyncGroup)
            calls.group.start_leaving()
            await asyncio.wait([task], timeout=FINISH_S)

    @property
    def _calls(self) -> Calls:
        if self._running is None:
            raise NotMember(
                f"the replica of {self.name!r} is not open: use it in `async with`, or await its open()"
            )
        return self._running[0]

    async def _call(self, data: bytes | None, timeout: float | None) -> Any:
        seconds, future = seconds_to_wait(timeout), asyncio.get_running_loop().create_future()
        call, limit = self._calls.start(data, partial(_settle, future)), asyncio.timeout(seconds)
        try:
            async with limit:
                return await future
        except TimeoutError:
            if limit.expired():
                raise self._calls.timed_out(seconds) from None
            raise
        finally:
            call.given_up = True

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, kind: object, *_: object) -> None:
        with contextlib.suppress(*([VsyncError, TimeoutError] if kind else [])):
            await self.close()


async def _run(calls: Calls, group: AsyncGroup) -> None:
    try:
        while True:
            if all(calls.step(wait=False) for _ in range(EVENTS_AT_ONCE)):
                await asyncio.sleep(0)
            else:
                await until(group.has_events, calls.patience(), group.arrived)
    except BaseException as cause:
        calls.end(cause)
        if not isinstance(cause, Ended):
            group.start_leaving()
        if not isinstance(cause, Exception):
            raise


def _settle(future: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    if not future.done():
        future.set_result(result) if error is None else future.set_exception(error)
