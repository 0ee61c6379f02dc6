"""Semaphore, election, barrier, counter and others, built on locks; see docs/recipes.md.

Some use process groups to wake those who wait.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar, overload

from dlm.recipes import once
from dlm.recipes.barrier import Barrier, Passage
from dlm.recipes.counter import Counter
from dlm.recipes.election import Election, Leader, Term
from dlm.recipes.lock_object import check_plain_number
from dlm.recipes.reentrant import ReentrantLock
from dlm.recipes.semaphore import Permit, Semaphore
from dlm.recipes.synchronized import synchronized
from dlm.session import inspection
from dlm.session.deadline import Timeout
from dlm.session.flows import blocking, blocking_call
from dlm.session.keeping.kept import Keep
from dlm.types.locks import Mode

__all__ = [
    "Barrier", "Counter", "Election", "Leader", "Passage", "Permit", "Recipes", "ReentrantLock", "Semaphore",
    "Term", "synchronized",
]  # fmt: skip

P = ParamSpec("P")
R = TypeVar("R")


class Recipes:
    """The recipes as methods of ``Client``. Thread-safe. Nothing is sent before the returned object is used."""

    def semaphore(
        self: Any, name: str | bytes, permits: int, timeout: Timeout = None, *, keep: Keep = None
    ) -> Semaphore:
        """Return a semaphore with ``permits`` permits in the whole cluster. Waiters are served in order.

        ``timeout`` is how long ``with`` waits, in seconds; ``None`` waits without limit, 0 does not wait.
        ``keep`` is as for ``acquire``.
        """
        return Semaphore(self, name, permits, timeout, keep)

    def election(self: Any, name: str | bytes, identity: str | None = None, *, keep: Keep = None) -> Election:
        """Return a candidate in the election ``name``; it can also just observe who leads.

        ``identity`` is what others learn about this candidate; the default is host and process id.
        ``keep`` is as for ``acquire``.
        """
        return Election(self, name, identity, keep)

    def barrier(self: Any, name: str | bytes, parties: int, timeout: Timeout = None) -> Barrier:
        """Return a barrier at which ``parties`` parties wait for each other; ``timeout`` is in seconds."""
        return Barrier(self, name, parties, timeout)

    def counter(self: Any, name: str | bytes, start: int = 0) -> Counter:
        """Return a number that is common to all nodes as long as anybody has it open. It begins at ``start``."""
        return Counter(self, name, start)

    @overload
    def synchronized(
        self: Any, template: str, mode: Mode | str = ..., timeout: Timeout = ..., *, reentrant: bool = ...,
        held_as: None = ...,
    ) -> Callable[[Callable[P, R]], Callable[P, R]]: ...  # fmt: skip

    # Callers omit the parameter ``held_as``, and a type cannot express "all parameters except one".
    @overload
    def synchronized(
        self: Any, template: str, mode: Mode | str = ..., timeout: Timeout = ..., *, reentrant: bool = ...,
        held_as: str,
    ) -> Callable[[Callable[..., R]], Callable[..., R]]: ...  # fmt: skip

    @check_plain_number
    def synchronized(
        self: Any,
        template: str,
        mode: Mode | str = Mode.EX,
        timeout: Timeout = None,
        *,
        reentrant: bool = False,
        held_as: str | None = None,
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """Return a decorator: calls of the function hold a lock that is named after their arguments.

        See ``dlm.recipes.synchronized`` for ``template`` and ``held_as``.
        """
        return synchronized(self, template, mode, timeout, reentrant=reentrant, held_as=held_as)

    once_per = blocking_call(once.once_per_in_thread)
    reset_once = blocking_call(once.reset_once)

    contenders = blocking(inspection.contenders)
    snapshot = blocking(inspection.snapshot)
