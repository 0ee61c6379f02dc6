"""Who has ever tried to acquire a shared lock object.

Such a caller releases only its own acquisitions. If it has none, its last one has failed or is already released, so
its ``release()`` is a slip, and would free the lock of a caller that is working. Only a caller that never acquires
can mean the lock of another. Each job of a pool is a caller of its own, because ``acquire`` and ``release`` may be
two jobs.
"""

from __future__ import annotations

import threading
from contextvars import ContextVar
from typing import Any
from weakref import ref

from dlm.client.session.owners.surroundings import (
    context_of,
    is_initial_context,
    running_job,
    running_loop,
    running_task,
    spawned_greenlet,
)
from vsync.helpers.cpython import work_item_of

_probe: ContextVar[None] = ContextVar("dlm-acquirer-probe")


class _Unknown:
    """Stands for a job that nothing tells from the others. ``acquirer`` never returns this class."""


class _ThreadIdentity:
    """Stands for one thread. ``threading.current_thread`` would leak an entry for a thread of ``_thread``."""


class _Thread(threading.local):
    def __init__(self) -> None:
        self.identity = _ThreadIdentity()
        self.is_in_pool = running_job() is not None  #: the search takes too long to repeat it in other threads
        #: The thread or its job, so that a ``with`` block need not search for it. It is dead when the job is over.
        self.caller: ref[Any] = ref(_Unknown())


this_thread = _Thread()


def acquirer() -> object:
    """Return the running task, greenlet or job, or the identity of the thread.

    Return ``None`` if nothing tells this call from unrelated ones: in a callback of an event loop, and in the jobs
    of a pool that has neither an object nor a context for each.
    """
    if (task := running_task()) is not None:
        return None if task is running_loop() else task
    if (greenlet := spawned_greenlet()) is not None:
        return greenlet
    if not this_thread.is_in_pool or (job := running_job()) is None:
        return this_thread.identity
    if (item := work_item_of(job)) is not None:
        return item
    context = context_of(_probe.set(None))
    return None if is_initial_context(context) else context


def find_caller() -> ref[Any]:
    """Return a reference to the result of ``acquirer``, and keep that of a thread or job in ``this_thread``."""
    caller = acquirer()
    reference = ref(_Unknown if caller is None else caller)
    if running_task() is None and spawned_greenlet() is None:
        this_thread.caller = reference
    return reference


class Acquirers:
    """A weak set of the results of ``acquirer``.

    ``WeakSet`` does not do: a context has no hash, and an interrupt that strikes in its callback is lost.
    """

    def __init__(self) -> None:
        self._known: dict[int, ref[Any]] = {}
        self._prune_at = 16

    def add(self, caller: object) -> ref[Any] | None:
        """Remember a caller, and return a reference to it."""
        if caller is None:
            return None
        if len(self._known) >= self._prune_at:
            for key, known in self._known.copy().items():
                if known() is None and key in self._known and self._known[key] is known:  # other threads change it
                    del self._known[key]
            self._prune_at = 2 * len(self._known) + 16
        reference = self._known[id(caller)] = ref(caller)
        return reference

    def __contains__(self, caller: object) -> bool:
        return (known := self._known.get(id(caller))) is not None and known() is caller
