"""The reply to a request, and how a thread waits for it.

A signal handler may raise an exception between any two steps of a program's thread, or use the session itself. So
such a thread takes no mutex: it could leave it locked, or wait for itself. ``concurrent.futures.Future`` has one.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from vsync.helpers.cpython import from_c

R = TypeVar("R")

#: The longest that the main thread blocks at a time. Only that thread runs signal handlers, and a signal does not
#: wake it if another thread receives the signal, or if it comes just before the thread blocks.
SIGNAL_S = 2.0
#: The same for other threads. Under eventlet a timeout reaches epoll, which takes a C int of milliseconds.
_LONGEST_BLOCK_S = 86_400.0


class Signal:
    """Tells those who wait that something may have changed."""

    def __init__(self) -> None:
        self.listeners: set[Callable[[], object]] = set()  #: they do not wait, and run no code of the program

    def notify(self) -> None:
        """Call the listeners."""
        for listener in self.listeners.copy():
            listener()


class Reply(Signal):
    """A result or an error that comes once."""

    settled = False
    is_overdue = False  #: its caller has already waited for as long as a reply normally takes
    result: Any = None
    error: Exception | None = None

    def done(self) -> bool:
        """True if it has come."""
        return self.settled

    def settle(self, result: Any, error: Exception | None) -> None:
        """Store what has come, and wake those who wait."""
        self.result, self.error = result, error
        self.settled = True
        if self.listeners:
            self.notify()

    def then(self, listener: Callable[[], object]) -> None:
        """Call ``listener`` when the reply has come, now or later. It may be called twice."""
        self.listeners.add(listener)
        if self.settled:
            listener()


def longest_block_s() -> float:
    """Return for how long the calling thread may block at a time."""
    return SIGNAL_S if threading.get_ident() == threading.main_thread().ident else _LONGEST_BLOCK_S


def wait_until(ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
    """Block until ``ready()``, which is checked after each signal. Return ``False`` after ``timeout`` seconds."""
    if ready():
        return True
    limit = None if timeout is None else time.monotonic() + timeout
    longest = longest_block_s()
    bell = threading.Lock()
    bell.acquire()
    wake = partial(ring, bell)
    try:
        for signal in signals:
            signal.listeners.add(wake)
        while not ready():
            if limit is None:
                bell.acquire(timeout=longest)
            elif (rest := limit - time.monotonic()) > 0:
                bell.acquire(timeout=min(rest, longest))
            else:
                return False
        return True
    finally:
        for signal in signals:
            signal.listeners.discard(wake)


def run_blocking(flow: Coroutine[Any, Any, R]) -> R:
    """Return the result of a coroutine whose waits block the calling thread instead of suspending."""
    try:
        flow.send(None)
    except StopIteration as end:
        result: R = end.value
        return result
    raise RuntimeError("a flow of an event loop cannot run in a thread")


def ring(bell: threading.Lock) -> None:
    """Wake the thread that sleeps on ``bell``, now or when it next tries to."""
    try:
        bell.release()
    except RuntimeError as error:  # it was woken before and has not looked yet
        if not from_c(error) and type(bell).__module__ == "_thread":  # those of gevent and eventlet have frames
            raise
