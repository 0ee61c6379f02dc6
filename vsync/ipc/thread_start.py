"""Starts threads without a mutex, and keeps a thread that starts late from crashing the exiting process.

In CPython 3.11.0 to 3.11.5 and 3.12.0, a new thread writes to its thread state before it checks whether the
interpreter is finalizing (gh-108987). If the operating system first runs the thread after that state was freed, the
process may die of SIGSEGV. Our background threads start threads at any time, for example to close a dropped client.

On those versions, importing this module therefore delays the finalization until every new thread is running. That
includes each ``threading.Thread``, so only direct calls of ``_thread`` have to use ``start_thread``.
"""

from __future__ import annotations

import _thread
import atexit
import sys
import time
from collections.abc import Callable
from types import BuiltinFunctionType

from vsync.helpers.cpython import forget_raw_thread, starting_threads
from vsync.helpers.forked import call_in_child

IS_AFFECTED = sys.version_info[:3] < (3, 11, 6) or sys.version_info[:3] == (3, 12, 0)
EXIT_WAIT_S = 5.0  #: an interrupted ``Thread.start`` can leave a thread that is listed as new and never runs
POLL_S = 0.001

_starting: set[object] = set()  #: one item for each thread of ``start_thread`` that is not running yet


def start_thread(function: Callable[[], object]) -> None:
    """Call ``function`` in a new daemon thread. Unlike ``Thread.start``, this is safe in a signal handler."""
    if sys.is_finalizing():  # a destructor has called us, and no other thread can run any more
        return

    def run() -> None:
        _starting.discard(run)
        try:
            function()
        finally:
            forget_raw_thread()

    try:
        _starting.add(run)
        _thread.start_new_thread(run, ())
    except BaseException:
        _starting.discard(run)
        raise


class _ExitWait:
    """Waits in its destructor, because any ``atexit`` callback may still start threads or let others do so.

    After the last callback, ``atexit`` drops all callbacks in the order of their registration.
    """

    def __call__(self) -> None:
        atexit.register(_ExitWait())  # it is too late to be called, but it is dropped last

    def __del__(self) -> None:
        threads_are_greenlets = not isinstance(_thread.start_new_thread, BuiltinFunctionType)
        if threads_are_greenlets:
            return
        new_threads = starting_threads()
        deadline = time.monotonic() + EXIT_WAIT_S
        # No call may follow the last check. This thread then keeps the GIL until the finalization has begun, so no
        # other thread can start one in between.
        while (_starting or new_threads) and time.monotonic() < deadline:
            time.sleep(POLL_S)


call_in_child(_starting.clear)
if IS_AFFECTED:
    atexit.register(_ExitWait())
