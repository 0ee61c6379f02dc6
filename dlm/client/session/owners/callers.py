"""The two rules that keep unrelated callers of one process apart. All locks and recipes use them.

**Re-entry.** A caller may enter a lock again only if the holder cannot run at the same time: it has the holder's
thread and greenlet, and it is the holder's task or a call for which the holder waits (``Caller.continues``). A copy
of the holder's context proves nothing, because tasks and jobs that the holder starts have one too.

**Release.** A release ends the caller's own acquisition (``own_acquisition``). Without one, it may end somebody
else's if there is no choice (``only_acquisition``), and if it never acquires (``dlm/recipes/acquirers.py``).
Otherwise it raises an error, because a wrong guess would let a second holder in.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeVar
from weakref import ref

from dlm.client.session.flows import Owner
from dlm.client.session.owners.surroundings import (
    in_child_greenlet,
    is_of_asgiref,
    running_generator,
    running_job,
    running_task,
    spawned_greenlet,
)
from dlm.errors import InvalidRequest


class _Thread(threading.local):
    def __init__(self) -> None:
        self.identity = object()  #: unlike ``get_ident()``, it is never used for another thread
        self.is_in_pool = threading.get_ident() != threading.main_thread().ident and running_job() is not None


_thread = _Thread()


class Caller:
    """The code that is calling the library now. ``owner`` is what its client knows about it, if a client is known.

    It refers weakly to the owner, the task and the greenlet, so that the library notices when they are gone.
    """

    __slots__ = ("generator", "greenlet", "job", "owner", "task", "thread")

    def __init__(self, owner: Owner | None = None) -> None:
        greenlet, task = spawned_greenlet() if "greenlet" in sys.modules else None, running_task()
        self.owner = None if owner is None else ref(owner)
        self.thread = _thread.identity
        self.greenlet = None if greenlet is None else ref(greenlet)
        self.task = None if task is None else ref(task)
        self.job = running_job() if _thread.is_in_pool else None
        self.generator = running_generator()

    def continues(self, earlier: Caller) -> bool:
        """True if this is the same code as ``earlier``, or a call for which that code waits."""
        continues_greenlet = self.greenlet == earlier.greenlet or self._is_helper_greenlet_of(earlier)
        if self.thread is not earlier.thread or not continues_greenlet or not self._acts_for(earlier):
            return False
        has_run_its_task = self.task is None and earlier.is_finished_task()  # as after ``asyncio.run``
        continues_task = earlier.task is None or self.task == earlier.task or has_run_its_task
        continues_job = (
            earlier.job in (None, self.job) or self.is_generator_of(earlier) or self._is_request_of(earlier)
        )
        return continues_task and continues_job

    def is_generator_of(self, earlier: Caller) -> bool:
        """True if both are steps of one generator. They may be in different threads or tasks."""
        return self.generator is not None and self.generator is earlier.generator

    def is_finished_task(self) -> bool:
        """True if it was a task that has finished, or a callback of an event loop."""
        if self.task is None:
            return False
        task: Any = self.task()
        return not hasattr(task, "done") or bool(task.done())

    def _is_helper_greenlet_of(self, earlier: Caller) -> bool:
        """A task of SQLAlchemy runs blocking code in a new greenlet, and waits for it."""
        return self.task is not None and earlier.greenlet is None and in_child_greenlet()

    def _acts_for(self, earlier: Caller) -> bool:
        if earlier.owner is None:
            return True
        owner, theirs = self.owner() if self.owner else None, earlier.owner()
        if owner is None or theirs is None:
            return False
        is_nested_in_its_job = theirs.is_initial and self.job is not None and self.job is earlier.job
        return theirs is owner or is_nested_in_its_job or theirs in owner.acts_for()

    def _is_request_of(self, earlier: Caller) -> bool:
        """Each call of ``sync_to_async`` is a job. Only the owners can tell whether two belong to one request."""
        return earlier.owner is not None and is_of_asgiref(self.job) and is_of_asgiref(earlier.job)


class Acquisition(Protocol):
    """One call of ``acquire``, or one pass through a block, that has not been undone."""

    caller: Caller


A = TypeVar("A", bound=Acquisition)


def own_acquisition(caller: Caller, acquisitions: Sequence[A]) -> A | None:
    """Return the caller's innermost acquisition, if it has one. ``acquisitions`` has the oldest first.

    What another generator has acquired does not count, even in the same thread: it may be suspended in its block.
    """
    own = [each for each in acquisitions if caller.is_generator_of(each.caller)] or [
        each for each in acquisitions if each.caller.generator is None and caller.continues(each.caller)
    ]
    return own[-1] if own else None


def only_acquisition(
    caller: Caller, acquisitions: Sequence[A], lock: object, grant_of: Callable[[A], object] = id
) -> A | None:
    """Return the acquisition that a caller without its own one must mean, or ``None`` if there is none.

    Acquisitions with the same ``grant_of`` are interchangeable. Raises ``InvalidRequest`` if there is a choice.
    """
    candidates = [each for each in acquisitions if caller.continues(each.caller)] or acquisitions
    if len({grant_of(each) for each in candidates}) > 1:
        raise InvalidRequest(
            f"{lock!r} has {len(candidates)} holders in this process, and the library cannot tell which one to "
            "release: use a `with` statement, or keep the handle that acquire() returns and call its release()",
            code="ambiguous_release",
        )
    return candidates[-1] if candidates else None
