"""The watches of a replicated dictionary. They send nothing to a node, because the member has all entries."""

from __future__ import annotations

from functools import partial
from typing import Any, Self

from vsync.client.statements import ForTasks, ForThreads
from vsync.flows.flow import run
from vsync.flows.server_exit import reader_timeout
from vsync.ipc.reply import Reply
from vsync.replicas.base import BaseReplica
from vsync.replicas.entries import Entries
from vsync.replicas.subscriptions import Subscription, Values
from vsync.replicas.values import Key, Prefix, unpack_all


class BaseWatch:
    """What the watches for threads and for asyncio have in common. ``dictionary`` stays open while this exists."""

    def __init__(self, dictionary: object, replica: BaseReplica, entries: Entries, prefix: Prefix) -> None:
        self._dictionary, self._replica, self._entries = dictionary, replica, entries
        self._subscription = Subscription(prefix)
        self._taken: Values | None = None  # until it is unpacked, because an interrupt may strike meanwhile

    def close(self) -> None:
        """End the loop over this watch. Any thread may call this method, and calling it again has no effect."""
        self._entries.subscriptions.cancel(self._subscription)

    __del__ = close  # a loop that ends with ``break`` must not go on collecting changes

    async def _next(self) -> dict[Key, Any] | None:
        """Return the next batch, or ``None`` if the program has closed the watch, its dictionary or its client."""
        subscription, driver = self._subscription, self._replica._driver
        self._replica._check_caller()
        while not subscription.is_cancelled:
            self._taken = subscription.take() if self._taken is None else self._taken
            if self._taken is not None:
                batch, self._taken = unpack_all(self._taken), None
                return batch
            if driver.calls.has_ended_on_purpose:
                break
            if self._needs_read():
                await self._read()
            else:
                signals = subscription.changed, driver.calls.interrupted
                await driver.runtime.wait(self._has_news, reader_timeout(None), *signals)
        return None

    def _needs_read(self) -> bool:
        """The first batch must have all confirmed writes. And only a read can tell that a loss still lasts."""
        calls = self._replica._calls
        return not self._subscription.has_begun or calls.error is not None or calls.member.state == "lost"

    def _has_news(self) -> bool:
        return bool(self._subscription.waiting) or self._subscription.is_cancelled or self._needs_read()

    async def _read(self) -> None:
        """Raise what a read raises, but wait out any outage."""
        subscription, driver, reply = self._subscription, self._replica._driver, Reply()
        call = driver.calls.start(None, partial(_on_read, self._entries, subscription, reply), has_timeout=True)
        try:
            await driver.wait_for_cluster(
                lambda: reply.settled or subscription.is_cancelled, None, subscription.changed
            )
        finally:
            call.give_up()
        if reply.error is not None and not (driver.calls.has_ended_on_purpose or subscription.is_cancelled):
            raise reply.error


def _on_read(entries: Entries, subscription: Subscription, reply: Reply, _: None, error: Exception | None) -> None:
    if error is None:  # this is the replica's thread then, and it is between two writes
        entries.subscribe(subscription)
    reply.settle(None, error)
    subscription.changed.notify()


class DictWatch(BaseWatch, ForThreads):
    """An iterator over the changes of a dictionary. :meth:`vsync.ReplicatedDict.watch` returns and describes it.

    Leaving its ``with`` block closes it, and so does dropping it. It has one reader, so give each thread its own.
    """

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> dict[Key, Any]:
        if (batch := run(self._next())) is None:
            raise StopIteration
        return batch

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncDictWatch(BaseWatch, ForTasks):
    """The asyncio version of :class:`~vsync.DictWatch`, for ``async for`` and ``async with``.

    Cancelling the wait for a batch loses no change, so ``asyncio.timeout`` can limit it.
    """

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> dict[Key, Any]:
        if (batch := await self._next()) is None:
            raise StopAsyncIteration
        return batch

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
