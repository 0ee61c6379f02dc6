"""Where the calling code runs: in which greenlet, task, job of a thread pool, generator, context and block.

Modules such as ``asyncio`` and ``greenlet`` are only looked up: a program that has not imported them cannot be
running under them, and importing them is slow.
"""

from __future__ import annotations

import sys
import threading
from contextvars import Context, ContextVar, Token
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from types import FrameType
from typing import Any

from vsync.helpers.cpython import LOOP_GETTER, THREAD_CONTEXT, get_frame, referenced_context

#: The modules of pools that run a job in the thread's initial context, unless the job brings its own.
_PLAIN_POOLS = frozenset({"concurrent.futures.thread", "multiprocessing.pool", "twisted.python.threadpool"})
_POOLS = _PLAIN_POOLS | {"anyio._backends._asyncio"}
_CAN_PAUSE = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
_LIBRARY = "dlm.", "vsync.flows."  #: the modules through which a call of a lock client passes
_WRAPPERS = 12  #: so many frames may lie between a generator and its call; the whole stack would take too long


def spawned_greenlet() -> Any:
    """Return the running greenlet, or ``None`` if that is the one with which the thread began."""
    getcurrent = getattr(sys.modules.get("greenlet"), "getcurrent", None)
    greenlet = getcurrent() if getcurrent else None
    return greenlet if greenlet is not None and greenlet.parent is not None else None


def in_child_greenlet() -> bool:
    """True if the thread's first greenlet has started the running one. Those of gevent are children of its hub."""
    greenlet = spawned_greenlet()
    return greenlet is not None and greenlet.parent.parent is None


def running_loop() -> Any:
    """Return the asyncio event loop that is running in this thread, or ``None``."""
    find = getattr(sys.modules.get("asyncio"), LOOP_GETTER, None)
    return find() if find else None


def in_event_loop() -> bool:
    """True if an asyncio event loop is running in this thread."""
    return running_loop() is not None


def running_task() -> Any:
    """Return the running task of asyncio or Trio, if any. In a callback of asyncio, return the event loop."""
    find_loop = getattr(sys.modules.get("asyncio"), LOOP_GETTER, None)
    if find_loop and (loop := find_loop()) is not None:
        return sys.modules["asyncio"].current_task(loop) or loop
    trio = sys.modules.get("trio.lowlevel")
    try:
        return trio.current_task() if trio else None
    except RuntimeError:  # this thread does not run Trio
        return None


def running_job(pools: frozenset[str] = _POOLS) -> FrameType | None:
    """Return the frame of the function that a thread pool has called, if any. This searches the whole stack."""
    job = inner = None
    frame = spawned_greenlet().parent.gr_frame if in_child_greenlet() else get_frame()
    while frame is not None:
        if frame.f_globals.get("__name__") in pools:
            job, inner = inner or job, None
        else:
            inner = frame
        frame = frame.f_back
    return job


def in_plain_pool() -> bool:
    """True if the thread belongs to one of ``_PLAIN_POOLS``."""
    return running_job(_PLAIN_POOLS) is not None


def is_of_asgiref(job: FrameType | None) -> bool:
    """True if ``sync_to_async`` runs this job. It copies the job's context variables back to the awaiting task."""
    return job is not None and _module_of(job) == "asgiref.sync"


def is_of_dlm(frame: FrameType | None) -> bool:
    """True if the frame runs code of this library."""
    return frame is not None and (frame.f_globals.get("__name__") or "").startswith(_LIBRARY)


def running_generator() -> FrameType | None:
    """Return the frame of the nearest generator among the callers, synchronous or asynchronous.

    Each step of a generator may have another thread, task and context; only its frame stays the same. The search
    stops at the first frame of a task, because a generator below it runs the event loop for all tasks.
    """
    frame: FrameType | None = get_frame(1)
    # This is ``is_of_dlm`` without a call for each frame.
    while frame is not None and (frame.f_globals.get("__name__") or "").startswith(_LIBRARY):
        if frame.f_code.co_flags & CO_GENERATOR:
            break
        frame = frame.f_back
    in_task = False
    for _ in range(_WRAPPERS):
        if frame is None:
            break
        flags = frame.f_code.co_flags
        if flags & _CAN_PAUSE:
            if flags & CO_ASYNC_GENERATOR or (flags & CO_GENERATOR and not in_task):
                return frame
            in_task = True
        elif in_task:
            break
        frame = frame.f_back
    return None


def _module_of(frame: FrameType) -> str:
    return frame.f_globals.get("__name__") or ""


def context_of(token: Token[None]) -> Context | None:
    """Return the context in which ``token`` was created."""
    return referenced_context(token)


def entered_contexts(current: Context | None) -> list[Context]:
    """Return the caller's context, and all whose code waits for it in a call of ``Context.run``."""
    chain = []
    while current is not None:
        chain.append(current)
        current = referenced_context(current)
    return chain


def is_initial_context(current: Context | None) -> bool:
    """True if the caller, whose context is given, is outside any ``Context.run`` of the program."""
    try:
        return current is not None and current.run(bool, True)
    except RuntimeError:  # it has been entered; since Python 3.14, Thread enters the initial one itself
        return current is getattr(threading.current_thread(), THREAD_CONTEXT, None)


class ClientBlock:
    """One pass through a ``with client`` block."""

    def __init__(self, key: object) -> None:
        self.key = key  #: of its ``ClientBlocks``, or ``None`` after its end
        self.generator = id(running_generator())  #: only an id, so that a context keeps no frame alive
        self.prune_at = 0  #: the number of its records at which the released ones are removed


#: The blocks around the running code, the innermost last. Each lock notes them when it is requested.
ENCLOSING: ContextVar[tuple[ClientBlock, ...]] = ContextVar("dlm-client-blocks", default=())
