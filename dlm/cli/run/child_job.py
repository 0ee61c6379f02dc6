"""The command as a child of the guard of ``dlm run``, in a process group of its own."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import signal
import socket
from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence

from dlm.cli.run.guard_process import MESSAGE_LIMIT, GuardProcess, LocalLease, Report
from dlm.cli.run.job import SIGNALS, kill_group, not_ignored, repeat_while
from dlm.cli.run.processes import adopt_orphans, descendants, kill_descendants, process, ready_descriptors, send
from dlm.cli.run.terminal import STOPS, Terminal

REAP_S = 1.0  #: between looks for orphans that are not the command's; process 1 inherits them


class ChildJob:
    """A ``Job``. Its guard ends it if ``dlm run`` is killed or stands still. Raises ``OSError``."""

    def __init__(self, command: Sequence[str]) -> None:
        self.signals = not_ignored((*SIGNALS, *STOPS))
        self.told: tuple[LocalLease | None, int] | None = None  #: the last arguments of ``watch``
        self.may_go_on: Callable[[], bool] = lambda: True  #: else a stopped command is killed, not continued
        self.overdue = False  #: it was killed by the guard, or by ``may_go_on``
        old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, self.signals)
        adopt_orphans()  # in case the guard is killed
        self._terminal = Terminal()
        self._guard = Guard(command, self._terminal, old_mask)
        self._pid = 0

    def start(self, variables: Mapping[str, str], connection: int) -> None:
        foreground = self._terminal.is_free()
        try:
            self._pid = self._guard.start(variables, connection, foreground)
        except OSError:
            if foreground:
                self._terminal.give(os.getpgrp())
            raise

    def watch(self, lease: LocalLease | None, limit: int) -> None:
        """Let the command be killed when this lease and this time of ``boot_us`` are both over, even if this
        process stands still.
        """
        if self.told != (lease, limit):
            self.told = lease, limit
            self._guard.tell({"lease": lease, "limit": min(limit, 1 << 62)})

    def kill_at(self, deadline: int) -> None:
        self._guard.tell({"deadline": deadline})

    def hold(self, connection: int) -> None:
        """Let the guard keep the connection of a new session open."""
        self._guard.tell({}, connection)

    def pass_on(self, number: int) -> None:
        if number in STOPS:
            self._terminal.job_stopped(self._pid, number)
        else:
            kill_group(self._pid, number)

    def send(self, number: int) -> None:
        kill_group(self._pid, number)
        if number == signal.SIGKILL:
            kill_descendants(self._guard.pid)
            return
        for each in descendants(self._guard.pid):
            if each.group != self._pid:
                send(each.pid, number)

    def wait(self) -> int:
        while True:
            try:
                report, number = self._guard.report(REAP_S)
            except TimeoutError:
                self._reap_orphans()
                continue
            if report is Report.EXITED:
                return number
            if report is Report.GONE:
                self._end_without_guard()
                return 128 + signal.SIGKILL
            if report is Report.OVERDUE:
                self.overdue = True
            elif not self._guard.has_report():  # else the stop is past
                self._terminal.command_stopped(self._pid, number, self._go_on)

    def outlives(self, seconds: float) -> bool:
        return not self._guard.finish(seconds)

    def collect(self) -> None:
        self._guard.end()
        with contextlib.suppress(ChildProcessError):  # the guard has left the ended command to this process
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        if self._terminal.take_back(self._pid):
            kill_group(0, signal.SIGCONT)  # a pager may have asked for the terminal just now

    def cancel(self, code: int) -> None:
        self._guard.end()

    def _go_on(self) -> None:
        """Continue the stopped command. The lock may have been lost while this process was stopped, too."""
        if self.may_go_on():
            kill_group(self._pid, signal.SIGCONT)
        else:
            self.overdue = True
            self.send(signal.SIGKILL)

    def _reap_orphans(self) -> None:
        while (event := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
            if event.si_pid == self._guard.pid:
                return
            os.waitpid(event.si_pid, 0)

    def _end_without_guard(self) -> None:
        """The guard was killed, and the kernel kills the command for that. This process has inherited the rest."""
        os.waitid(os.P_PID, self._guard.pid, os.WEXITED | os.WNOWAIT)
        guard = process(self._guard.pid)
        repeat_while(lambda: kill_descendants(os.getpid(), guard.began if guard else 0))


# -- guard -----------------------------------------------------------------------------------------------------
# The guard of ``dlm run``: a second process that starts the command, and ends it if ``dlm run`` cannot.
#
# The guard is the command's parent and adopts its orphans. So all that the command starts descends from the guard,
# and has ended when the guard has no child left. A socket connects it to ``dlm run``. If that closes, by ``kill
# -9``, a crash or after a loss, the guard kills all its descendants. Until they have ended it keeps the connection
# to the daemon open. So the session goes on, and nobody else gets the lock. Some processes cannot be killed at
# once: a disk hangs, or they belong to another user. The guard waits for them.
#
# A stopped ``dlm run`` cannot act on a loss. So the guard also kills when the lease has run out. It reads the lease
# page of a local client itself. A remote client renews its own lease, and tells the guard each deadline. So does
# the client of a kept lock, which also hands the guard each new connection. The guard also kills when the time of
# ``--max-hold`` is over.
#
# The guard has a process group of its own, and blocks the signals that ``dlm run`` passes on. So neither Ctrl-C nor
# a signal for the command ends it. It also has another name, so that a ``pkill`` for ``dlm run`` does not hit it.
#
# This section is the side of ``dlm run``; ``dlm.cli.run.guard_process`` is that of the guard.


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
