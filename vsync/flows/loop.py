"""The driver of flows for an event loop; see ``vsync.flows.flow``. It uses no thread."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import os
from collections.abc import Callable
from typing import Any

from vsync.flows.flow import CANCEL_SCOPE, Flow
from vsync.flows.janitor import do
from vsync.helpers.cpython import loop_or_none
from vsync.ipc.aio import running_loop
from vsync.ipc.reply import Signal

RETRY_S = 0.05  #: after an exception in a worker, such as that of a signal handler; it may be watching a lease


class CancellableFuture(asyncio.Future[Any]):
    """Reports its cancellation immediately. Another task could run before a callback of the future does."""

    on_cancel: Callable[[], None] | None = None

    def cancel(self, msg: Any = None) -> bool:
        if self.on_cancel is not None:
            self.on_cancel()
        return super().cancel(msg)


class LoopDriver:
    """A ``Driver`` that suspends the calling task. It belongs to the running event loop."""

    blocks = False
    _logger, _failure = "vsync", "a task of a client failed"

    def __init__(self) -> None:
        self.later: Callable[[Any], object] = self._later
        self._loop = running_loop()
        self._pid = os.getpid()
        self._running: set[asyncio.Future[Any]] = set()

    async def wait(
        self,
        ready: Callable[[], object],
        timeout: float | None,
        *signals: Signal,
        on_cancel: Callable[[], None] | None = None,
    ) -> bool:
        if (scope := CANCEL_SCOPE.get()) is not None:
            ready, signals = scope.extend(self.owner(), ready, signals)
        limit = None if timeout is None else self._loop.time() + timeout
        while not ready():
            rest = None if limit is None else limit - self._loop.time()
            if rest is not None and rest <= 0:
                return False
            await self._sleep(ready, rest, signals, on_cancel)
        return True

    async def _sleep(
        self,
        ready: Callable[[], object],
        rest: float | None,
        signals: tuple[Signal, ...],
        on_cancel: Callable[[], None] | None,
    ) -> None:
        loop = asyncio.get_running_loop()  # another one if an election resigns from there
        if on_cancel is None:
            woken = loop.create_future()
        else:
            woken = reporting = CancellableFuture(loop=loop)
            reporting.on_cancel = on_cancel

        def wake() -> None:
            if loop_or_none() is not loop:
                self._later(wake, loop)
            else:
                finish()
                stop_listening()  # or each further signal in this turn of the loop would call every waiter

        def finish() -> None:
            if not woken.done():
                woken.set_result(None)

        def stop_listening() -> None:
            for signal in signals:
                signal.listeners.discard(wake)

        timer = None if rest is None else loop.call_later(rest, finish)  # it stays counted until its task runs
        try:
            for signal in signals:
                signal.listeners.add(wake)
            if not ready():  # another thread may have signalled before the listeners were added
                await woken
        finally:
            if timer is not None:
                timer.cancel()
            stop_listening()

    def owner(self) -> object:
        return asyncio.current_task()

    def usable(self) -> bool:
        return loop_or_none() is self._loop

    def spawn(self, flow: Callable[[], Flow[None]]) -> None:
        self.call_back(flow)

    def call_soon(self, function: Callable[[], object]) -> None:
        function() if loop_or_none() is self._loop else self._later(function)

    def worker(self, name: str, step: Callable[[], float | None]) -> Callable[[], None]:
        timers: list[asyncio.TimerHandle] = []
        soon: list[asyncio.Handle] = []

        def work() -> None:
            rest: float | None = RETRY_S
            try:
                while timers:
                    timers.pop().cancel()
                rest = step()
            finally:
                if rest is not None:
                    timers.append(self._loop.call_later(rest, work))

        def wake() -> None:
            if loop_or_none() is not self._loop:
                self._later(wake)
            elif not soon:
                self._loop.call_soon(soon.clear)  # a builtin, which no exception can keep from running
                soon.append(self._loop.call_soon(work))

        return wake

    def call_back(self, callback: Callable[[], object], then: Callable[[], object] = bool) -> None:
        if inspect.isawaitable(result := callback()):
            task = asyncio.ensure_future(result, loop=self._loop)
            self._running.add(task)
            task.add_done_callback(self._finished)
            task.add_done_callback(lambda _: then())
        else:
            then()

    def _finished(self, task: asyncio.Future[Any]) -> None:
        self._running.discard(task)
        if not task.cancelled() and task.exception() is not None:
            logging.getLogger(self._logger).error(self._failure, exc_info=task.exception())

    def _later(self, chore: Any, loop: asyncio.AbstractEventLoop | None = None) -> None:
        if os.getpid() == self._pid:
            with contextlib.suppress(RuntimeError):  # the loop has ended
                (loop or self._loop).call_soon_threadsafe(do, chore)
