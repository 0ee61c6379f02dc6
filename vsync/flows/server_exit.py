"""Lets waits obey SIGTERM and Ctrl-C under uvicorn, whose signal handler only sets a flag."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, TypeVar

from vsync.errors import NotConnected
from vsync.flows.deadline import GRACE_S, Deadline
from vsync.flows.flow import CANCEL_SCOPE, Cancellation, Driver, Flow, run
from vsync.helpers.cpython import plain_signal
from vsync.ipc.channel import Channel
from vsync.ipc.reply import Reply

_R = TypeVar("_R")
_POLL_S = 0.2
_EXITS_DURING_START = "this call no longer waits, because the server was told to exit during its start"


def server_is_exiting() -> bool:
    """True if uvicorn has received SIGTERM or SIGINT.

    Its handler only sets a flag. The server then waits for the application's start-up and for all requests, so a
    call that waits for a daemon would keep the process alive for the whole outage.
    """
    return getattr(_server(), "should_exit", False) is True


def server_is_starting() -> bool:
    """True while uvicorn waits for the application's start-up. Not even a second Ctrl-C ends that wait."""
    handler = plain_signal.getsignal(plain_signal.SIGTERM)  # each request asks, and most programs have no handler
    return type(handler) is not int and getattr(_server(), "started", None) is False


def _server() -> object:
    return getattr(plain_signal.getsignal(plain_signal.SIGTERM), "__self__", None)


def has_server() -> bool:
    """True if uvicorn handles this process's signals."""
    return hasattr(_server(), "should_exit")


def reader_timeout(seconds: float | None) -> float | None:
    """Return how long a reader of events may wait at a time. Raises ``NotConnected`` if it holds up an exit.

    After the start, it continues like a call that waits for a holder; see ``ServerStart``.
    """
    if seconds == 0 or not server_is_starting():
        return seconds
    if server_is_exiting():
        raise NotConnected(_EXITS_DURING_START)
    return _POLL_S if seconds is None else min(seconds, _POLL_S)


async def wait_unless_exiting(
    wait: Callable[[float | None], Awaitable[bool]],
    timeout: float | None,
    error: type[NotConnected] = NotConnected,
    is_stuck: Callable[[], bool] = lambda: True,
) -> bool:
    """Return ``wait(timeout)``, which waits for the cluster. Raise ``error`` instead of delaying the server's exit.

    Each wait has a grace, so that the calls of a graceful shutdown succeed while the cluster is available.
    """
    if not has_server():
        return await wait(timeout)
    deadline, grace = Deadline(timeout), Deadline(GRACE_S)
    while not await wait(deadline.within(_POLL_S)):
        if deadline.over:
            return False
        if grace.over and server_is_exiting() and is_stuck():
            raise error("this call no longer waits for the cluster, because the server was told to exit")
    return True


def block_unless_exiting(
    wait: Callable[[float | None], bool], timeout: float | None, error: type[NotConnected] = NotConnected
) -> bool:
    """As ``wait_unless_exiting``, for a wait that blocks its thread."""

    async def flow(seconds: float | None) -> bool:
        return wait(seconds)

    return run(wait_unless_exiting(flow, timeout, error)) if has_server() else wait(timeout)


def call_unless_exiting(
    channel: Channel, service: str, verb: str, args: Mapping[str, Any], timeout: float | None = None
) -> Any:
    """As ``Channel.call``, for a request whose caller may wait without a limit."""
    if not has_server():
        return channel.call(service, verb, args, timeout)
    reply = Reply()
    channel.request(service, verb, args, reply.settle)
    if not block_unless_exiting(partial(channel.wait_for, reply), timeout):
        raise TimeoutError(f"the node has not answered within {timeout:g} s")
    if reply.error is not None:
        raise reply.error
    return reply.result


class ServerStart:
    """Ends the calls of a connection that hold up the start of a uvicorn server that has been told to exit.

    Its signal handler wakes nobody, so a worker polls. After the start, a call that waits for a holder continues,
    because a graceful shutdown lets requests finish.
    """

    def __init__(self, not_connected: type[NotConnected]) -> None:
        self._not_connected = not_connected
        self._calls: dict[Cancellation, Deadline] = {}  #: each has a grace, so that only those that wait are ended
        self._wake: Callable[[], None] | None = None

    def covers(self, driver: Driver) -> bool:
        """True if the caller already runs in ``run``."""
        return _cancellation_of_caller(driver) in self._calls

    async def run(self, driver: Driver, call: Callable[[], Flow[_R]]) -> _R:
        """Return the result of a call. Raises ``NotConnected`` if the server is to exit first."""

        async def boxed() -> tuple[_R]:
            return (await call(),)

        outer = _cancellation_of_caller(driver)  # scopes do not nest, so a candidate is stopped instead
        cancellation = outer or Cancellation()
        self._wake = self._wake or driver.worker("dlm-server-start", self._poll)
        try:
            self._calls[cancellation] = Deadline(GRACE_S)
            self._wake()
            result = await (boxed() if outer else cancellation.run(driver, boxed))
        finally:
            self._calls.pop(cancellation, None)
        if result is None:
            raise self._not_connected(_EXITS_DURING_START)
        return result[0]

    def _poll(self) -> float | None:
        if not (self._calls and server_is_starting()):
            return None
        if server_is_exiting():
            for cancellation, grace in self._calls.copy().items():
                if grace.over:
                    cancellation.set()
        return _POLL_S


def _cancellation_of_caller(driver: Driver) -> Cancellation | None:
    scope = CANCEL_SCOPE.get()
    return scope.cancellation if scope is not None and scope.owner is driver.owner() else None
