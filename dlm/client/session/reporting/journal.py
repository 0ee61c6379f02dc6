"""Calls log handlers and ``on_report`` callbacks on behalf of a client.

Both take mutexes, so they must run neither where a signal handler may strike nor in the channel's reader. Those
threads only add to a queue. The worker is the event loop, or one thread for all blocking clients of the process. A
client that logs nothing below WARNING and has no such callback has no worker.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections import deque
from collections.abc import Callable
from functools import partial

from dlm.client.session.deadline import GRACE_S
from dlm.client.session.flows import Driver
from dlm.client.session.loss_log import UNWRITTEN, is_enabled
from vsync.ipc.reply import Reply

MAX_QUEUED = 100_000  #: further entries are dropped, so that a handler that hangs cannot use up the memory

_log = logging.getLogger("dlm")


class Journal:
    """The queue of one connection. Any thread may add to it."""

    def __init__(self, driver: Callable[[], Driver], poll: Callable[[], float | None]) -> None:
        """The worker calls ``poll`` whenever it is woken, and again after the seconds that it returns."""
        self._driver, self._poll = driver, poll
        self._queue: deque[Callable[[], object]] = deque()
        self._dropped = 0
        self._writing = threading.RLock()  #: a callback may close its client
        self._wake: Callable[[], None] | None = None

    def add(self, entry: Callable[[], object]) -> bool:
        """Let the worker call ``entry``. Return ``False`` if the queue is full."""
        if has_room := len(self._queue) < MAX_QUEUED:
            self._queue.append(entry)
        else:
            self._dropped += 1
        UNWRITTEN.add(self)
        self.wake()
        return has_room

    def log(self, logger: logging.Logger, level: int, text: str, *args: object, **fields: object) -> None:
        """Queue a line. The ``fields`` become attributes of its record."""
        if is_enabled(logger, level):
            self.add(partial(logger.log, level, text, *args, extra=fields))

    def wake(self) -> None:
        """Let the worker run."""
        if self._wake is None and (driver := self._driver()).blocks:
            self._wake = partial(_threads.setdefault(driver.later, _SharedThread(driver)).wake, self._work)
        elif self._wake is None:
            self._wake = driver.worker("dlm-log", self._work)
        self._wake()

    async def flush(self) -> None:
        """The client closes. Wait for the queue, but not for long, because the caller may be a callback."""
        if self not in UNWRITTEN:
            return
        driver, written = self._driver(), Reply()
        if driver.blocks and threading.main_thread().is_alive():  # at exit, Python starts no thread
            self.add(partial(written.settle, None, None))
            await driver.wait(written.done, GRACE_S, written)
        else:
            self.write()

    def write(self) -> None:
        """Work off what is in the queue now. At exit, first let the worker finish, but do not wait for long."""
        is_alone = self._writing.acquire(timeout=GRACE_S)
        try:
            for _ in range(len(self._queue)):
                try:
                    entry = self._queue.popleft()
                except IndexError:  # another thread has taken the last one
                    break
                _call(entry)
            if self._dropped:
                dropped, self._dropped = self._dropped, 0
                text = "%d log lines and reports were dropped, because their handlers are too slow"
                _call(partial(_log.warning, text, dropped))
            UNWRITTEN.discard(self)  # only now, or neither ``flush`` nor the exit would wait for the last entry
            if self._queue:
                UNWRITTEN.add(self)
        finally:
            if is_alone:
                self._writing.release()

    def _work(self) -> float | None:
        self.write()
        return self._poll()


def _call(entry: Callable[[], object]) -> None:
    try:
        entry()
    except Exception:  # noqa: BLE001 - a handler of the program; the next entry must still run
        with contextlib.suppress(Exception):  # the same handler probably gets this line
            _log.exception("a log handler failed")


class _SharedThread:
    """One worker for the steps of many clients."""

    def __init__(self, driver: Driver) -> None:
        self._steps: dict[Callable[[], float | None], None] = {}
        self._wake = driver.worker("dlm-log", self._work)

    def wake(self, step: Callable[[], float | None]) -> None:
        self._steps[step] = None
        self._wake()

    def _work(self) -> float | None:
        rests = []
        for step in self._steps.copy():
            del self._steps[step]  # first, so that a ``wake`` during the step is not undone
            if (rest := step()) is not None:
                self._steps[step] = None
                rests.append(rest)
        return min(rests, default=None)


#: By ``Driver.later``, which stands for the janitor: a forked child has a new one, and so does a gevent patch.
_threads: dict[object, _SharedThread] = {}
