"""Flows: the logic of a session is written once, as coroutines that a thread or an event loop drives.

A flow waits only through its ``Driver``. That of an event loop suspends the task. That of threads blocks and never
suspends, so ``run`` takes a flow to its end in one step.

A flow has no clean-up code of its own. It adds what it is about to request to the ``Claims`` of the program's call.
If the call fails, at whatever point, its outermost function abandons them all.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Coroutine, Sequence
from contextvars import ContextVar
from typing import Any, Concatenate, NamedTuple, ParamSpec, Protocol, TypeVar

from vsync.ipc.reply import Signal

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")
Flow = Coroutine[Any, Any, R]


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


class Driver(Protocol):
    """How the flows of one client wait, and what runs beside them: threads, or an event loop."""

    #: Calls a function soon, one after the other. For threads it is written in C, so no interrupt strikes in it.
    later: Callable[[Any], object]
    blocks: bool  #: a flow that waits blocks its thread

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        """Wait until ``ready()``, which is checked after each signal. Return ``False`` after ``timeout`` s."""

    def owner(self) -> Owner:
        """Return the calling thread or task."""

    def callers(self) -> Callable[[], object]:
        """Return a function that gives an object for the running thread or task, the same for all clients.

        An id would not do, because a later thread or task may reuse it.
        """

    def usable(self) -> bool:
        """Called before each request. False if the client needs a new driver, as its event loop has ended."""

    def spawn(self, flow: Callable[[], Flow[None]]) -> None:
        """Run a flow beside the program, where no interrupt or cancellation of the caller reaches it."""

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function that sends a request: immediately if the calling thread may do that."""

    def worker(self, name: str, step: Callable[[], float | None]) -> Callable[[], None]:
        """Return a function that lets ``step`` run beside the program, and again after the seconds it returns."""

    def call_back(self, callback: Callable[[], object], then: Callable[[], object]) -> None:
        """Call a function of the program, and ``then`` when it has returned or its coroutine has ended."""


class _Cancelled(BaseException):
    """Leaves a flow at the point where it waits, like the cancellation of a task."""


class Cancellation:
    """Interrupts the flows that run under it, wherever they wait. Once it is set, it stays set."""

    def __init__(self) -> None:
        self.is_set = False
        self._scopes: dict[Signal, Driver] = {}

    def set(self) -> None:
        """This takes no mutex and never waits, so any thread or signal handler may call it."""
        self.is_set = True
        for signal, driver in self._scopes.copy().items():
            driver.later(signal.notify)

    async def run(self, driver: Driver, flow: Callable[[], Flow[R]]) -> R | None:
        """Return the result of a flow, or ``None`` if it was cancelled. The caller then abandons its claims."""
        signal = Signal()
        try:
            try:
                self._scopes[signal] = driver
                CANCEL_SCOPE.set(_CancelScope(self, driver.owner(), signal))
                result = None if self.is_set else await flow()
            finally:
                self._leave_scope(signal)
        except _Cancelled:
            result = None
        finally:
            # A signal handler may have raised in the first attempt. A thread that stayed in the scope would never
            # use its reply socket again.
            self._leave_scope(signal)
        return result

    def _leave_scope(self, signal: Signal) -> None:
        self._scopes.pop(signal, None)
        scope = CANCEL_SCOPE.get()
        if scope is not None and scope.signal is signal:  # the garbage collector closes a flow in any context
            CANCEL_SCOPE.set(None)


class _CancelScope(NamedTuple):
    """One flow that runs under a ``Cancellation``."""

    cancellation: Cancellation
    owner: Owner  #: tasks that the flow starts inherit its context, but must not be cancelled with it
    signal: Signal

    def extend(
        self, owner: Owner, ready: Callable[[], object], signals: tuple[Signal, ...]
    ) -> tuple[Callable[[], object], tuple[Signal, ...]]:
        """Return the condition and the signals of a wait that the cancellation interrupts."""

        def ready_unless_cancelled() -> object:
            if self.cancellation.is_set:
                raise _Cancelled
            return ready()

        return (ready_unless_cancelled, (*signals, self.signal)) if owner is self.owner else (ready, signals)


#: Every ``Driver.wait`` consults it.
CANCEL_SCOPE: ContextVar[_CancelScope | None] = ContextVar("dlm-cancel-scope", default=None)


def run(flow: Flow[R]) -> R:
    """Drive a flow in the calling thread, and return its result."""
    if (scope := CANCEL_SCOPE.get()) is not None:  # a signal handler's call is not part of the interrupted flow
        try:
            CANCEL_SCOPE.set(None)
            return run(flow)
        finally:
            CANCEL_SCOPE.set(scope)
    try:
        flow.send(None)
    except StopIteration as end:
        result: R = end.value
        return result
    raise RuntimeError("a flow of an event loop cannot run in a thread")


def blocking(flow: Callable[P, Flow[R]]) -> Callable[P, R]:
    """Return a flow as a method for threads."""

    def method(*args: P.args, **kwargs: P.kwargs) -> R:
        return run(flow(*args, **kwargs))

    _name_after(method, flow)
    return method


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


def _name_after(method: Any, flow: Callable[..., Any]) -> None:
    """Pickle finds a bound method by its name, so a method must not have the name of its private flow."""
    functools.update_wrapper(method, flow)
    method.__name__ = method.__name__.removeprefix("_")


def _describe(method: Any, flow: Callable[..., Any]) -> None:
    """Give a method the help of its flow, and its signature without the claims."""
    _name_after(method, flow)
    signature = inspect.signature(flow)
    first, _, *rest = signature.parameters.values()
    method.__signature__ = signature.replace(parameters=[first, *rest])
