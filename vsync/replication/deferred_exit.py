"""Keeps the ``sys.exit()`` of a SIGTERM handler from interrupting an asyncio replica.

Python runs a handler between any two bytecodes of the main thread, where the event loop also runs the replica. An
exception there loses an event or tears a write, so the copy could be neither handed over nor saved. A deploy sends
SIGTERM at exactly such a time, while the old instance serves the new one.

The program's handler still runs immediately. Only its exception waits for the next turn of the event loop.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

from vsync.helpers.cpython import is_last_turn, loop_or_none
from vsync.ipc.aio import LoopChannel
from vsync.replication.driver.flows import Driver

_EVENT_LOOPS = ("asyncio.", "uvloop")  #: their own handlers never raise


class _DeferringHandler:
    def __init__(self, handler: Callable[[int, FrameType | None], object]) -> None:
        self._handler = handler
        self._is_pending = False  #: a second signal is then not deferred, so it can interrupt a callback that hangs

    def __call__(self, number: int, frame: FrameType | None) -> None:
        try:
            self._handler(number, frame)
        except (SystemExit, KeyboardInterrupt) as error:  # an event loop would only log any other exception
            loop = loop_or_none()
            if loop is None or is_last_turn(loop) or self._is_pending or not _is_in_library(frame):
                self._is_pending = False
                raise
            self._is_pending = True
            loop.call_soon_threadsafe(self._raise, error)

    def _raise(self, error: BaseException) -> None:
        if self._is_pending:
            self._is_pending = False
            raise error


def _is_in_library(frame: FrameType | None) -> bool:
    """True in the task of a replica, and while a session reads or writes a frame."""
    while frame is not None:
        if frame.f_code is Driver.run.__code__ or frame.f_globals.get("__name__") == LoopChannel.__module__:
            return True
        frame = frame.f_back
    return False


def defer_exit_on_sigterm() -> None:
    """Wrap the program's SIGTERM handler, if it has one that could interrupt the calling thread."""
    handler = signal.getsignal(signal.SIGTERM)
    is_harmless = isinstance(handler, _DeferringHandler) or str(getattr(handler, "__module__", "")).startswith(
        _EVENT_LOOPS
    )
    if callable(handler) and not is_harmless:
        with suppress(ValueError):  # this is not the main thread, so no handler runs in it
            signal.signal(signal.SIGTERM, _DeferringHandler(handler))
