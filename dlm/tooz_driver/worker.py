"""The thread that makes the asynchronous calls of a coordinator, in their order."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from tooz import ToozError

from dlm.tooz_driver.backend import Backend, translated
from dlm.tooz_driver.groups import Groups
from dlm.tooz_driver.leaders import Leaders
from dlm.tooz_driver.members import Members

R = TypeVar("R")

IDLE_S = 0.5  #: between looks for lost memberships


class Worker:
    """The groups and terms of a coordinator in one process. The thread does not keep a program from ending."""

    def __init__(self, backend: Backend, me: bytes) -> None:
        self.groups = Groups(backend)
        self.members = Members(backend, self.groups, me)
        self.leaders = Leaders(backend, me)
        self._mutex = threading.RLock()
        self._stopped = False
        self._calls: queue.SimpleQueue[tuple[Callable[[Worker], Any], Future[Any]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="dlm-tooz", daemon=True)
        self._thread.start()

    def submit(self, call: Callable[[Worker], R]) -> Future[R]:
        """Let the thread make a call."""
        future = Future[R]()
        with self._mutex:
            if self._stopped:
                raise ToozError("this coordinator has been stopped")
            self._calls.put((call, future))
        return future

    def stop(self, timeout: float) -> None:
        """Wait for the calls that were submitted, and leave all groups."""
        with self._mutex:
            self._stopped = True
            self._calls.put(None)
        self._thread.join(timeout)
        self.members.leave_all()

    def _run(self) -> None:
        while work := self._next():
            call, future = work
            try:
                with translated():
                    self.members.restore()
                    future.set_result(call(self))
            except Exception as error:  # noqa: BLE001 - raised in the caller
                future.set_exception(error)

    def _next(self) -> tuple[Callable[[Worker], Any], Future[Any]] | None:
        try:
            return self._calls.get(timeout=IDLE_S)
        except queue.Empty:
            return lambda _: None, Future()
