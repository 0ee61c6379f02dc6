"""The thread that makes all calls which wait for corosync. So a daemon that stands still never stops the node."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable

from vsync.errors import TransportError
from vsync.transport.corosync.library import Connection, NotAdmitted

RETRY_S = 0.2
NOT_ADMITTED_S = 15.0  #: the pause doubles up to this while corosync refuses the user, as it logs each attempt
TIMERS_S = 2.0  #: between two looks at corosync's timers, which change when it reloads its file
WAIT_S = 1.0  #: for the first attempt, and for the end
NO_ANSWER = "corosync does not answer"


class Attendant:
    """Opens a connection and offers it. When it is given back, closes it and opens the next one."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self.offered: Connection | None = None
        self.problem = NO_ANSWER  #: why none is offered
        self._connect = connect
        self._tried, self._back, self._closed = threading.Event(), threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="vsync-corosync", daemon=True)
        self._thread.start()
        self._tried.wait(WAIT_S)

    def give_back(self, problem: str) -> None:
        """The caller does not use the connection any more."""
        self.offered, self.problem = None, problem
        self._back.set()

    def close(self) -> None:
        """The same, for good."""
        self._closed.set()
        self._back.set()
        self._thread.join(WAIT_S)

    def _run(self) -> None:
        pause = RETRY_S
        while not self._closed.is_set():
            try:
                self._offer(self._connect())
                pause = RETRY_S
            except TransportError as e:
                pause = min(2 * pause, NOT_ADMITTED_S) if isinstance(e, NotAdmitted) else RETRY_S
                self.problem = str(e)
                self._tried.set()
            self._closed.wait(pause)

    def _offer(self, connection: Connection) -> None:
        self.offered = connection
        self._tried.set()
        while not self._back.wait(TIMERS_S):
            with contextlib.suppress(TransportError):  # the node notices the end of the daemon by itself
                connection.read_timers()
        self._back.clear()
        connection.close()
