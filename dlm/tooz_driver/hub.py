"""Calls from the real threads of a program that runs under eventlet or gevent, such as those of ``tpool``.

There the client's threads and mutexes are green, and belong to the hub of one real thread. They cannot wake another
real thread. So a call from there is made by a green thread of that hub, while the caller sleeps on a real mutex.
"""

from __future__ import annotations

import contextlib
import os
import select
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any, TypeVar, cast

from tooz import ToozError

F = TypeVar("F", bound=Callable[..., Any])
R = TypeVar("R")

TAKE_S = 30.0  #: a hub that takes no call in this time does not run

_callers: dict[threading.Thread, threading.Thread] = {}  # by the green thread that stands in for each


def caller() -> threading.Thread:
    """Return the thread of the program that has made the present call."""
    thread = threading.current_thread()
    return _callers.get(thread, thread)


def _real_threads() -> Any:
    """Return ``get_ident`` and ``allocate_lock`` as they were before the patch; ``None`` if there is no patch."""
    if (eventlet := sys.modules.get("eventlet.patcher")) and eventlet.is_monkey_patched("thread"):
        return eventlet.original("_thread")
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched("threading"):
        names = "get_ident", "allocate_lock"
        return SimpleNamespace(**{name: gevent.get_original("_thread", name) for name in names})
    return None


class Hub:
    """The real thread in which a coordinator was made. Without green threads it makes all calls where they are."""

    def __init__(self) -> None:
        self._real = _real_threads()
        self._home = self._real and self._real.get_ident()
        self._pid = 0  #: of the process in which a green thread takes the calls
        self._calls: deque[Callable[[], None]] = deque()
        self.call(bool)

    def call(self, work: Callable[[], R]) -> R:
        """Return what ``work`` returns in that thread."""
        if self._real is None:
            return work()
        if self._real.get_ident() == self._home:
            if self._pid != os.getpid():
                self._listen()
            return work()
        if self._pid != os.getpid():
            raise ToozError("after a fork, use this coordinator in a green thread before a real thread uses it")
        done, thread = self._real.allocate_lock(), threading.current_thread()
        results: list[R] = []
        errors: list[BaseException] = []

        def stand_in() -> None:
            _callers[threading.current_thread()] = thread
            try:
                results.append(work())
            except BaseException as error:  # noqa: BLE001 - raised in the caller
                errors.append(error)
            finally:
                del _callers[threading.current_thread()]
                done.release()

        done.acquire()
        self._calls.append(stand_in)
        os.eventfd_write(self._bell, 1)
        if not done.acquire(timeout=TAKE_S):
            self._withdraw(stand_in)
            done.acquire()
        if errors:
            raise errors.pop()
        return results[0]

    def _withdraw(self, call: Callable[[], None]) -> None:
        """Raise ``ToozError`` unless the call has begun."""
        try:
            self._calls.remove(call)
        except ValueError:
            return
        raise ToozError("this coordinator's thread runs no eventlet or gevent hub; create it in the main thread")

    def _listen(self) -> None:
        self._pid, self._calls = os.getpid(), deque()
        self._bell = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        weakref.finalize(self, _ring, self._bell, self._pid)
        arguments = weakref.ref(self), self._bell, self._calls, self._pid
        threading.Thread(target=_serve, args=arguments, name="dlm-tooz-hub", daemon=True).start()


def _ring(bell: int, pid: int) -> None:
    if pid == os.getpid():
        os.eventfd_write(bell, 1)


def _serve(hub: weakref.ref[Hub], bell: int, calls: deque[Callable[[], None]], pid: int) -> None:
    """Runs until the hub object is gone. In a forked child it takes no call, as the bell is the parent's."""
    while select.select([bell], [], []) and pid == os.getpid():
        os.eventfd_read(bell)
        if hub() is None:
            break
        with contextlib.suppress(IndexError):  # all are taken, or withdrawn
            while True:
                threading.Thread(target=calls.popleft(), name="dlm-tooz-call", daemon=True).start()
    os.close(bell)


def at_hub(method: F) -> F:
    """Let the ``_hub`` of its object run a method."""

    @wraps(method)
    def run(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return self._hub.call(partial(method, self, *args, **kwargs))

    return cast(F, run)
