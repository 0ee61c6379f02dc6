"""Flows: the logic of a session is written once, as coroutines that a thread or an event loop drives.

A flow waits only through its ``Driver``. That of an event loop suspends the task. That of threads blocks and never
suspends, so ``run`` takes a flow to its end in one step.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any, NamedTuple, ParamSpec, Protocol, TypeVar

from vsync.ipc.reply import Signal

P = ParamSpec("P")
R = TypeVar("R")
Flow = Coroutine[Any, Any, R]


class Driver(Protocol):
    """How the flows of one client wait, and what runs beside them: threads, or an event loop."""

    #: Calls a function soon, one after the other. For threads it is written in C, so no interrupt strikes in it.
    later: Callable[[Any], object]
    blocks: bool  #: a flow that waits blocks its thread

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        """Wait until ``ready()``, which is checked after each signal. Return ``False`` after ``timeout`` s."""

    def owner(self) -> object:
        """Return an object for the calling thread or task."""

    def usable(self) -> bool:
        """Called before each request. False if the client needs a new driver, as its event loop has ended."""

    def spawn(self, flow: Callable[[], Flow[None]]) -> None:
        """Run a flow beside the program, where no interrupt or cancellation of the caller reaches it."""

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function that sends a request: immediately if the calling thread may do that."""

    def worker(self, name: str, step: Callable[[], float | None]) -> Callable[[], None]:
        """Return a function that lets ``step`` run beside the program, and again after the seconds it returns."""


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
    owner: object  #: tasks that the flow starts inherit its context, but must not be cancelled with it
    signal: Signal

    def extend(
        self, owner: object, ready: Callable[[], object], signals: tuple[Signal, ...]
    ) -> tuple[Callable[[], object], tuple[Signal, ...]]:
        """Return the condition and the signals of a wait that the cancellation interrupts."""

        def ready_unless_cancelled() -> object:
            if self.cancellation.is_set:
                raise _Cancelled
            return ready()

        return (ready_unless_cancelled, (*signals, self.signal)) if owner is self.owner else (ready, signals)


#: Every ``Driver.wait`` consults it.
CANCEL_SCOPE: ContextVar[_CancelScope | None] = ContextVar("vsync-cancel-scope", default=None)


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

    name_after(method, flow)
    return method


def name_after(method: Any, flow: Callable[..., Any]) -> None:
    """Pickle finds a bound method by its name, so a method must not have the name of its private flow."""
    functools.update_wrapper(method, flow)
    method.__name__ = method.__name__.removeprefix("_")
