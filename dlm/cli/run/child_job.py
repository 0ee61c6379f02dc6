"""The command as a child of the guard of ``dlm run``, in a process group of its own."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Mapping, Sequence

from dlm.cli.run.descendants import adopt_orphans, descendants, kill_descendants, send
from dlm.cli.run.guard import Guard
from dlm.cli.run.guard_process import LocalLease, Report
from dlm.cli.run.job import SIGNALS, kill_group, not_ignored, repeat_while
from dlm.cli.run.processes import process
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
