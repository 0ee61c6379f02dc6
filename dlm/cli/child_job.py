"""The command as a child of ``dlm run``, in a process group of its own."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence

from dlm.cli.guard import Guard, outlives
from dlm.cli.job import OWN_FAILURE, SIGNALS, kill_group, not_ignored
from dlm.cli.terminal import STOPS, Terminal

__all__ = ["ChildJob"]

_PR_SET_PDEATHSIG = 1


class ChildJob:
    """A ``Job``. Its guard ends it if ``dlm run`` is killed. Raises ``OSError``."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self.signals = not_ignored((*SIGNALS, *STOPS))
        self._old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, self.signals)
        self._guard = Guard()
        self._terminal = Terminal()

    def start(self, variables: Mapping[str, str], connection: int) -> None:
        prctl = ctypes.CDLL(None).prctl  # looked up here, as little is allowed between fork and exec
        parent, foreground = os.getpid(), self._terminal.is_free()

        def in_child() -> None:
            prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
            if os.getppid() != parent:
                os._exit(OWN_FAILURE)
            if foreground:
                self._terminal.give(os.getpid())
            self._guard.watch_me()
            signal.pthread_sigmask(signal.SIG_SETMASK, self._old_mask)

        self._guard.hold(connection)
        environment = {**os.environ, **variables}
        try:
            # in_child hardly allocates, so it needs no lock that another thread may hold.
            self._child = subprocess.Popen(self._command, env=environment, process_group=0, preexec_fn=in_child)
        except OSError:
            if foreground:
                self._terminal.give(os.getpgrp())
            raise

    def kill_at(self, limit: int) -> None:
        """Let the command be killed at this time of ``boot_us``, even if this process stands still."""
        self._guard.kill_at(limit)

    def pass_on(self, number: int) -> None:
        if number in STOPS:
            self._terminal.job_stopped(self._child.pid, number)
        else:
            self.send(number)

    def send(self, number: int) -> None:
        kill_group(self._child.pid, number)

    def wait(self) -> int:
        """The command is not reaped, so its group keeps its number. Orphans are: process 1 inherits them."""
        while True:
            event = os.waitid(os.P_ALL, 0, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
            assert event is not None
            if event.si_code == os.CLD_STOPPED:
                self._stopped(event.si_pid)
            elif event.si_pid == self._child.pid:
                return event.si_status if event.si_code == os.CLD_EXITED else 128 + event.si_status
            elif event.si_pid == self._guard.pid:
                self._guard.end()
            else:
                os.waitpid(event.si_pid, 0)

    def collect(self) -> None:
        self._guard.end()  # before the number can belong to another group
        self._child.wait()
        if self._terminal.take_back(self._child.pid):
            kill_group(0, signal.SIGCONT)  # a pager may have asked for the terminal just now

    def outlives(self, seconds: float) -> bool:
        return outlives(self._child.pid, seconds)

    def cancel(self, code: int) -> None:
        self._guard.end()

    def _stopped(self, pid: int) -> None:
        with contextlib.suppress(ChildProcessError):  # it has ended since
            still = os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOHANG)
            if still is not None and pid == self._child.pid:
                self._terminal.command_stopped(pid, still.si_status)
