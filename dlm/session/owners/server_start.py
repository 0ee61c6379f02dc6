"""Ends the calls that hold up the start of a uvicorn server that has been told to exit.

Its signal handler wakes nobody, so a worker polls. After the start, a call that waits for a holder continues,
because a graceful shutdown lets requests finish.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from dlm.errors import NotConnected
from dlm.session.deadline import GRACE_S, Deadline
from dlm.session.flows import CANCEL_SCOPE, Cancellation, Driver, Flow
from dlm.session.owners.surroundings import server_is_exiting, server_is_starting

R = TypeVar("R")
POLL_S = 0.2


class ServerStart:
    """The calls of one connection that have begun during the start."""

    def __init__(self) -> None:
        self._calls: dict[Cancellation, Deadline] = {}  #: each has a grace, so that only those that wait are ended
        self._wake: Callable[[], None] | None = None

    def covers(self, driver: Driver) -> bool:
        """True if the caller already runs in ``run``."""
        return _cancellation_of_caller(driver) in self._calls

    async def run(self, driver: Driver, call: Callable[[], Flow[R]]) -> R:
        """Return the result of a call. Raises ``NotConnected`` if the server is to exit first."""

        async def boxed() -> tuple[R]:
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
            raise NotConnected("this call no longer waits, because the server was told to exit during its start")
        return result[0]

    def _poll(self) -> float | None:
        if not (self._calls and server_is_starting()):
            return None
        if server_is_exiting():
            for cancellation, grace in self._calls.copy().items():
                if grace.over:
                    cancellation.set()
        return POLL_S


def _cancellation_of_caller(driver: Driver) -> Cancellation | None:
    scope = CANCEL_SCOPE.get()
    return scope.cancellation if scope is not None and scope.owner is driver.owner() else None
