"""The driver of flows for an event loop; see ``dlm.client.session.flows``. It uses no thread."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
import logging
import os
import weakref
from collections.abc import Callable
from typing import Any

from dlm.client.session.flows import CANCEL_SCOPE, Flow, Owner
from dlm.client.session.janitor import do
from dlm.client.session.owners.surroundings import running_task
from vsync.helpers.cpython import loop_or_none
from vsync.ipc.aio import running_loop
from vsync.ipc.reply import Signal

RETRY_S = 0.05  #: after an exception in a worker, such as that of a signal handler; it may be watching a lease

_log = logging.getLogger("dlm")


class LoopDriver:
    """A ``Driver`` that suspends the calling task. It belongs to the running event loop."""

    blocks = False

    def __init__(self) -> None:
        self.later: Callable[[Any], object] = self._later
        self._loop = running_loop()
        self._pid = os.getpid()
        self._numbers = itertools.count(1)
        self._owners: weakref.WeakKeyDictionary[asyncio.Task[Any], Owner] = weakref.WeakKeyDictionary()
        self._running: set[asyncio.Future[Any]] = set()

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        if (scope := CANCEL_SCOPE.get()) is not None:
            ready, signals = scope.extend(self.owner(), ready, signals)
        limit = None if timeout is None else self._loop.time() + timeout
        while not ready():
            rest = None if limit is None else limit - self._loop.time()
            if rest is not None and rest <= 0:
                return False
            await self._sleep(ready, rest, signals)
        return True

    async def _sleep(self, ready: Callable[[], object], rest: float | None, signals: tuple[Signal, ...]) -> None:
        loop = asyncio.get_running_loop()  # another one if an election resigns from there
        woken = loop.create_future()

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

    def owner(self) -> Owner:
        task = asyncio.current_task()
        if task is None:
            return Owner(next(self._numbers))  # a callback, not a task: it holds nothing else
        return self._owners.get(task) or self._owners.setdefault(task, Owner(next(self._numbers)))

    def callers(self) -> Callable[[], object]:
        return _task_token

    def usable(self) -> bool:
        if loop_or_none() is self._loop:
            return True
        running_loop()  # raises if there is none
        if not self._loop.is_closed():
            raise RuntimeError(
                "a session and its lock handles can be used only in the event loop that opened it: "
                "release a lock where it was acquired, and do not share a client that has reconnect=False"
            )
        return False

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
            _log.error("a callback for a lock failed", exc_info=task.exception())

    def _later(self, chore: Any, loop: asyncio.AbstractEventLoop | None = None) -> None:
        if os.getpid() == self._pid:
            with contextlib.suppress(RuntimeError):  # the loop has ended
                (loop or self._loop).call_soon_threadsafe(do, chore)


def _task_token() -> object:
    """It is weak, because the task's result may be the handle. A task has only one such reference at a time."""
    return None if (task := running_task()) is None else weakref.ref(task)
