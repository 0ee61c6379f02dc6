"""What locks add to the flows of ``vsync.flows.flow``: claims and owners.

A flow has no clean-up code of its own. It adds what it is about to request to the ``Claims`` of the program's call.
If the call fails, at whatever point, its outermost function abandons them all.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar

from vsync.flows.flow import Driver, Flow, name_after, run

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")


class Claim(Protocol):
    """A lock, a request, or something else that must not be left behind."""

    def _abandon(self) -> None:
        """Give it back without waiting. Any thread may call this at any moment, and again after an interrupt."""


class Claims(list[Claim]):
    """What one call or one ``with`` block has requested."""

    in_block = False  #: only the thread or task in the block relies on these locks
    kind = "lock"  #: for the report of a single lock; empty if the library takes it for itself
    owner: Callable[[], Owner | None] | None = None  #: a weak reference, set by an owner that tracks its locks

    def _abandon(self) -> None:
        """Give all back, the newest first."""
        for claim in self[::-1]:
            claim._abandon()
        self.clear()


class Owner:
    """A thread, a task or a job of a pool, as one client knows it. Deadlock detection uses its ``number``."""

    tracks_locks = False  #: it needs calls of ``track``
    is_initial = False  #: it is the context in which a thread began that may belong to a pool
    failed: object = None  #: the lock object whose ``acquire`` has failed last

    def __init__(self, number: int) -> None:
        self.number = number
        self.holds: dict[tuple[str, bytes], Sequence[Any]] = {}  #: its reentrant locks, by lockspace and name

    def track(self, claims: Claims, record: Any) -> None:
        """Note that it requests this lock, or enters a block for it."""

    def thread(self) -> Any:
        """Return an object that exists as long as its thread or task, and has a ``failed`` for all its owners."""
        return self

    def acts_for(self) -> Sequence[Owner]:
        """Return the owners whose locks count as its own, itself first."""
        return (self,)

    def neighbours(self) -> Sequence[Owner]:
        """Return all owners of its thread or task."""
        return (self,)


class LockDriver(Driver, Protocol):
    """A driver that also tells the owners of locks apart, and calls the program's callbacks."""

    def owner(self) -> Owner:
        """Return the calling thread or task."""

    def callers(self) -> Callable[[], object]:
        """Return a function that gives an object for the running thread or task, the same for all clients.

        An id would not do, because a later thread or task may reuse it.
        """

    def call_back(self, callback: Callable[[], object], then: Callable[[], object]) -> None:
        """Call a function of the program, and ``then`` when it has returned or its coroutine has ended."""


def blocking_call(
    flow: Callable[Concatenate[S, Claims, P], Flow[R]], shortcut: Callable[..., R | None] | None = None
) -> Callable[Concatenate[S, P], R]:
    """Return a flow that makes claims as a method for threads.

    ``shortcut(self, claims, args, kwargs)`` may have the result at once, which saves the time of the flow.
    """

    def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> R:
        claims = Claims()
        try:
            try:
                result = shortcut(self, claims, args, kwargs) if shortcut else None
                return result or run(flow(self, claims, *args, **kwargs))
            except BaseException:
                claims._abandon()
                raise
        except BaseException:  # an interrupt may have struck the clean-up after a time-out
            claims._abandon()
            raise

    _describe(method, flow)
    return method


def async_call(flow: Callable[Concatenate[S, Claims, P], Flow[R]]) -> Callable[Concatenate[S, P], Flow[R]]:
    """Return a flow that makes claims as a method for tasks."""

    async def method(self: S, /, *args: P.args, **kwargs: P.kwargs) -> R:
        claims = Claims()
        try:
            return await flow(self, claims, *args, **kwargs)
        except BaseException:
            claims._abandon()
            raise

    _describe(method, flow)
    return method


def _describe(method: Any, flow: Callable[..., Any]) -> None:
    """Give a method the help of its flow, and its signature without the claims."""
    name_after(method, flow)
    signature = inspect.signature(flow)
    first, _, *rest = signature.parameters.values()
    method.__signature__ = signature.replace(parameters=[first, *rest])
