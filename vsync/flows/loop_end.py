"""Tells objects that their event loop is shutting down, and that it has been closed.

asyncio has no hook for either. But ``asyncio.run`` finalizes the loop's asynchronous generators, and ``loop.close``
discards its timers. So each loop gets one generator and one timer. A task would not do: it misses a plain
``loop.close``, and programs that wait for all tasks would hang.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from contextvars import Context
from typing import Protocol
from weakref import WeakSet, WeakValueDictionary

_TIMER_S = 86_400.0


class LoopUser(Protocol):
    """Something that has resources in an event loop."""

    async def loop_shuts_down(self) -> None:
        """Finish what needs the loop. Generators of the program may still be running."""

    def loop_closed(self) -> None:
        """Free the resources. Called in the thread that closes the loop."""


class _Sentinel:
    """Only a timer refers to it, so it is finalized when the loop is closed."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.users: WeakSet[LoopUser] = WeakSet()
        self._loop = loop
        self._generator = _until_shutdown(self.users)
        with contextlib.suppress(StopIteration):
            self._generator.asend(None).send(None)
        self._set_timer()

    def _set_timer(self) -> None:
        self._loop.call_later(_TIMER_S, self._set_timer, context=Context())

    def __del__(self) -> None:
        if self._loop.is_closed():
            for user in list(self.users):
                user.loop_closed()


async def _until_shutdown(users: WeakSet[LoopUser]) -> AsyncGenerator[None, None]:
    try:
        yield
    finally:
        for user in list(users):
            await user.loop_shuts_down()


_sentinels: WeakValueDictionary[int, _Sentinel] = WeakValueDictionary()


def notify_at_end(user: LoopUser) -> None:
    """Tell ``user`` about the end of the running loop. This does not keep it alive."""
    loop = asyncio.get_running_loop()
    if (sentinel := _sentinels.get(id(loop))) is None:
        sentinel = _sentinels[id(loop)] = _Sentinel(loop)
    sentinel.users.add(user)
