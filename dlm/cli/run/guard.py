"""The guard of ``dlm run``: a second process that starts the command, and ends it if ``dlm run`` cannot.

The guard is the command's parent and adopts its orphans. So all that the command starts descends from the guard,
and has ended when the guard has no child left. A socket connects it to ``dlm run``. If that closes, by
``kill -9``, a crash or after a loss, the guard kills all its descendants. Until they have ended it keeps the
connection to the daemon open. So the session goes on, and nobody else gets the lock. Some processes cannot be
killed at once: a disk hangs, or they belong to another user. The guard waits for them.

A stopped ``dlm run`` cannot act on a loss. So the guard also kills when the lease has run out. It reads the lease
page of a local client itself. A remote client renews its own lease, and tells the guard each deadline. So
does the client of a kept lock, which also hands the guard each new connection. The guard also kills when the time
of ``--max-hold`` is over.

The guard has a process group of its own, and blocks the signals that ``dlm run`` passes on. So neither Ctrl-C nor a
signal for the command ends it. It also has another name, so that a ``pkill`` for ``dlm run`` does not hit it.

This module is the side of ``dlm run``; ``dlm.cli.run.guard_process`` is that of the guard.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import signal
import socket
from array import array
from collections.abc import Iterable, Mapping, Sequence

from dlm.cli.run.guard_process import MESSAGE_LIMIT, GuardProcess, Report
from dlm.cli.run.processes import ready_descriptors
from dlm.cli.run.terminal import Terminal


class Guard:
    """Make it while there is only one thread: it forks, and the child goes on in Python. Raises ``OSError``.

    ``mask`` has the signals that are blocked in the command.
    """

    def __init__(self, command: Sequence[str], terminal: Terminal, mask: Iterable[int]) -> None:
        # Each message arrives as a whole. The socket closes when no process has our end open any more.
        self._line, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._finishing = False
        self.pid = os.fork()
        if self.pid == 0:
            try:
                self._line.close()
                GuardProcess(theirs, command, terminal, mask).run()
            finally:
                os._exit(0)
        theirs.close()

    def start(self, variables: Mapping[str, str], connection: int, foreground: bool) -> int:
        """Start the command and return its process id. Raises ``OSError``.

        The guard keeps ``connection`` open (-1: none).
        """
        order = json.dumps([variables, foreground]).encode()
        with contextlib.suppress(ConnectionError):
            socket.send_fds(self._line, [order], [connection] if connection >= 0 else [])
        report, number = self.report(None)
        if report is Report.GONE:
            raise OSError(errno.EPIPE, f"not started because its guard, process {self.pid}, has been killed")
        if report is Report.FAILED:
            raise OSError(number, os.strerror(number))
        return number

    def has_report(self, seconds: float | None = 0) -> bool:
        """True if ``report`` need not wait, now or within ``seconds``."""
        return bool(ready_descriptors([self._line.fileno()], seconds))

    def report(self, seconds: float | None) -> tuple[Report, int]:
        """Wait for the guard's next report. Raises ``TimeoutError`` after ``seconds``."""
        if not self.has_report(seconds):
            raise TimeoutError
        with contextlib.suppress(ConnectionError):
            if message := self._line.recv(MESSAGE_LIMIT):
                report, number = json.loads(message)
                return Report(report), number
        return Report.GONE, 0

    def tell(self, news: Mapping[str, object], connection: int = -1) -> None:
        """Tell the guard when to kill (``GuardProcess._take``), or give it another connection to keep open."""
        with contextlib.suppress(OSError):
            rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [connection]))] if connection >= 0 else []
            self._line.sendmsg([json.dumps(news).encode()], rights, socket.MSG_DONTWAIT)

    def finish(self, seconds: float) -> bool:
        """Make the guard kill all its descendants and end. Return whether it has done so within ``seconds``."""
        self._line.shutdown(socket.SHUT_WR)
        try:
            while self.report(seconds)[0] is not Report.GONE:
                pass
        except TimeoutError:
            self._finishing = True
        return not self._finishing

    def end(self) -> None:
        """End the guard, unless it still has to ``finish``. Processes that the command has left behind go on.

        Doing it twice is not an error.
        """
        if self.pid and not self._finishing:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
            self.pid = 0
            self._line.close()
