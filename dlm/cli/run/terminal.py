"""Lets the command of ``dlm run`` and the rest of the shell's job use one terminal.

They are two process groups, and only the one in the foreground may read. The kernel stops the other one when it
tries, with SIGTTIN or SIGTTOU. Then that group gets the terminal and goes on.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable

from dlm.cli.run.job import kill_group
from dlm.cli.run.processes import all_processes

WANTS_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)
STOPS = (signal.SIGTSTP, *WANTS_TERMINAL)
RETRY_S = 0.2  #: a job whose shell has gone cannot stop, so its command asks for the terminal again and again


class Terminal:
    """The controlling terminal, if there is one. ``STOPS`` must be blocked; ``command`` is a process group."""

    def __init__(self) -> None:
        self._stopping = False  #: a signal that stops has been passed on
        self._descriptor = 0
        with contextlib.suppress(OSError):
            self._descriptor = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)

    def fileno(self) -> int:
        """Return its descriptor."""
        return self._descriptor

    def is_free(self) -> bool:
        """True if the command may have it from the start: no other program of a pipeline can want it."""
        return os.isatty(0) and self._belongs_to(os.getpgrp()) and _alone()

    def give(self, group: int) -> None:
        """Put a process group in the foreground."""
        with contextlib.suppress(OSError):
            os.tcsetpgrp(self._descriptor, group)

    def take_back(self, command: int) -> bool:
        """Take it from the command. Return whether that had it."""
        if had := self._belongs_to(command):
            self.give(os.getpgrp())
        return had

    def job_stopped(self, command: int, number: int) -> None:
        """This process has got one of ``STOPS``. It stops only after the command, which must not run unwatched."""
        if number in WANTS_TERMINAL and (self.take_back(command) or self._belongs_to(os.getpgrp())):
            kill_group(0, signal.SIGCONT)
        else:
            self._stopping = True
            kill_group(command, signal.SIGTSTP)

    def command_stopped(self, command: int, number: int, go_on: Callable[[], None]) -> None:
        """A signal has stopped the command. The shell waits until its job stops, too, and continues only that.

        ``go_on`` continues the command.
        """
        wanted = number in WANTS_TERMINAL
        if self._stopping:
            wanted = self.take_back(command)
            self._stopping = False
            os.kill(os.getpid(), signal.SIGSTOP)
        elif wanted:
            self._wait_for_foreground(command, number)
        elif wanted := self.take_back(command):  # Ctrl-Z
            kill_group(0, signal.SIGSTOP)
        else:
            return  # whoever has stopped it continues it
        if wanted and self._belongs_to(os.getpgrp()):
            self.give(command)
        go_on()

    def _wait_for_foreground(self, command: int, number: int) -> None:
        """Stop a job in the background as the terminal would."""
        if self._foreground() not in (None, command, os.getpgrp()):
            signal.raise_signal(number)  # first, and still blocked: an early SIGCONT for the group takes it back
            kill_group(0, number)
            signal.pthread_sigmask(signal.SIG_SETMASK, signal.pthread_sigmask(signal.SIG_UNBLOCK, [number]))
            if not self._belongs_to(os.getpgrp()):
                time.sleep(RETRY_S)

    def _belongs_to(self, group: int) -> bool:
        return self._foreground() == group

    def _foreground(self) -> int | None:
        try:
            return os.tcgetpgrp(self._descriptor)
        except OSError:
            return None


def _alone() -> bool:
    """True if the process group has only this process and those that wait for it, such as the shell of a script."""
    group, pid = os.getpgrp(), os.getpid()
    parents = {each.pid: each.parent for each in all_processes() if each.alive and each.group == group}
    while pid in parents:
        pid = parents.pop(pid)
    return not parents
