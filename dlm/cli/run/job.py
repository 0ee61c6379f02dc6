"""What ``dlm run`` needs of its command, however that is started; its exit codes and its messages."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from vsync.helpers.text import one_line

OWN_FAILURE = 125
CANNOT_EXECUTE = 126
NOT_FOUND = 127
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.001, 0.1  #: between checks of processes that have to end

#: Signals that are passed on as they are.
SIGNALS = (
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM,
    signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGWINCH,
)  # fmt: skip


class Job(Protocol):
    """A command and the processes that it starts. Make it while there is only one thread, as it forks."""

    signals: list[signal.Signals]  #: it has blocked these; they are for ``pass_on``

    def start(self, variables: Mapping[str, str], connection: int) -> None:
        """Start the command with more variables. ``connection`` is that to the daemon. Raises ``OSError``."""

    def kill_at(self, deadline: int) -> None:
        """Before ``start``: let another process kill all processes at this time of ``boot_us``."""

    def pass_on(self, number: int) -> None:
        """Act on a signal that ``dlm run`` has got."""

    def send(self, number: int) -> None:
        """Send a signal to all processes."""

    def wait(self) -> int:
        """Wait for the end and return the exit code. ``send`` can be used until ``outlives`` or ``collect``."""

    def collect(self) -> None:
        """Clean up after the end."""

    def outlives(self, seconds: float) -> bool:
        """After SIGKILL: true if a process is still alive after so many seconds. Call it before ``collect``."""

    def cancel(self, code: int) -> None:
        """The command has not been started, and ``dlm run`` ends with this exit code."""


def not_ignored(signals: Iterable[signal.Signals]) -> list[signal.Signals]:
    """Leave out what the parent has ignored (nohup, a background job). That stays so, here and in the command."""
    return [each for each in signals if signal.getsignal(each) != signal.SIG_IGN]


def kill_group(group: int, number: int) -> None:
    """Send a signal to a process group, as far as that exists and it is permitted."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


def repeat_while(step: Callable[[], bool]) -> None:
    """Call ``step`` until it returns false, with growing pauses."""
    pause = FIRST_PAUSE_S
    while step():
        time.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE_S)


def not_started(program: str, error: OSError) -> int:
    """Say why the command could not be started, and return the exit code for that."""
    missing = isinstance(error, FileNotFoundError | NotADirectoryError)
    say(f"{program}: {'command not found' if missing else error.strerror}")
    return NOT_FOUND if missing else CANNOT_EXECUTE


def say(text: str) -> None:
    """Write one line to the standard error, if anybody reads that."""
    if sys.stderr is not None:
        with contextlib.suppress(OSError):
            os.write(2, f"dlm run: {one_line(text)}\n".encode(sys.getfilesystemencoding(), "backslashreplace"))
