"""Where the caller runs: in a thread pool, in an event loop, or in its thread's initial context."""

from __future__ import annotations

import gc
import sys
import threading
from contextvars import Context, Token
from types import FrameType

__all__ = ["in_event_loop", "in_plain_pool", "is_initial_context"]

#: The modules of pools that run a job in the thread's initial context, unless the job brings its own.
_PLAIN_POOLS = {"concurrent.futures.thread", "multiprocessing.pool", "twisted.python.threadpool"}


def in_plain_pool() -> bool:
    """True if the thread belongs to one of ``_PLAIN_POOLS``. This searches the whole stack."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__name__") not in _PLAIN_POOLS:
        frame = frame.f_back
    return frame is not None


def in_event_loop() -> bool:
    """True if an asyncio event loop is running in this thread."""
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)  # avoids a slow import
    return running_loop is not None and running_loop() is not None


def is_initial_context(token: Token[None]) -> bool:
    """True if the caller, which has just created ``token``, is outside any ``Context.run`` of the program.

    Python has no function that returns the current context, but a token refers to it. Where that cannot be seen,
    the result is ``False``, which makes callers wait for each other.
    """
    for context in gc.get_referents(token):
        if isinstance(context, Context):
            try:
                return context.run(bool, True)
            except RuntimeError:  # it has been entered; since Python 3.14, Thread enters the initial one itself
                return context is getattr(threading.current_thread(), "_context", None)
    return False
