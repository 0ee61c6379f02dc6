"""The callbacks of a lockspace. They run one at a time, in the order in which they were queued.

Either a thread of the lockspace runs them, or the program does: it waits until ``fileno()`` is readable and calls
``dispatch()``. That is the poll model of libdlm.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from collections import deque
from collections.abc import Callable

from dlm.errors import InvalidRequest
from vsync.helpers.polling import nonblocking_pipe

IDLE_S = 5.0  #: a thread that has been idle for so long ends; the next callback starts another

_log = logging.getLogger("dlm")


class Callbacks:
    """A queue of calls. It has no limit, as no completion may be dropped. Thread-safe; ``add`` never blocks."""

    def __init__(self, poll: bool) -> None:
        self._poll = poll
        self._due: deque[Callable[[], object]] = deque()
        self._changed = threading.Condition()
        self._running = threading.RLock()  #: reentrant, as a callback may call dispatch
        self._thread: threading.Thread | None = None
        self._urgent: threading.Event | None = None  #: is set after the latest urgent call
        self._closed = False
        self._reader, self._writer = nonblocking_pipe() if poll else (-1, -1)

    def add(self, call: Callable[[], object], urgent: bool = False) -> None:
        """Queue a call. ``catch_up`` waits for one that is ``urgent``."""
        with self._changed:
            if self._closed:
                return
            self._due.append(call)
            if self._poll:
                if len(self._due) == 1:
                    os.write(self._writer, b"!")
                return
            if urgent:
                self._urgent = threading.Event()
                self._due.append(self._urgent.set)
            self._changed.notify()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="dlm-callbacks", daemon=True)
                self._thread.start()

    def catch_up(self, timeout: float) -> None:
        """Wait until the thread has made the urgent calls. A callback does not wait, as they come after it."""
        if (urgent := self._urgent) is not None and threading.current_thread() is not self._thread:
            urgent.wait(timeout)

    def fileno(self) -> int:
        """Return a descriptor that is readable while callbacks wait. Raises ``InvalidRequest`` without poll."""
        if not self._poll or self._closed:
            raise InvalidRequest("nothing to poll: a thread runs the callbacks, or the lockspace is closed")
        return self._reader

    def dispatch(self) -> int:
        """Run the callbacks that wait now in this thread, and return how many there were.

        An exception of a callback is raised here; the other callbacks still wait.
        """
        with self._running:
            self.fileno()
            with self._changed:
                rest = len(self._due)
            done = 0
            while done < rest and (call := self._next()) is not None:
                done += 1
                call()
            return done

    def close(self) -> None:
        """Drop the queue; a callback that runs already goes on. Closing twice is not an error."""
        with self._changed:
            if self._closed:
                return
            self._closed = True
            self._due.clear()
            if self._urgent is not None:
                self._urgent.set()
            self._changed.notify()
            if self._poll:
                os.close(self._writer)
                os.close(self._reader)

    def _next(self) -> Callable[[], object] | None:
        with self._changed:
            if not self._due:
                return None
            call = self._due.popleft()
            if self._poll and not self._due:
                with contextlib.suppress(BlockingIOError):
                    os.read(self._reader, 64)
            return call

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._due and not self._closed:
                    self._changed.wait(IDLE_S)
                if not self._due:
                    self._thread = None
                    return
            call = self._next()
            if call is not None:
                try:
                    call()
                except BaseException:  # noqa: BLE001 - even after ``sys.exit()`` the next callback must run
                    _log.exception("a callback failed")

    def __del__(self) -> None:
        with contextlib.suppress(Exception):  # also where the constructor has failed
            self.close()
