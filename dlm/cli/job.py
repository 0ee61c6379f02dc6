"""What ``dlm run`` needs of its command, however that is started; its exit codes and its messages."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Iterable, Mapping
from typing import Protocol

from vsync.text import one_line

__all__ = ["OWN_FAILURE", "SIGNALS", "Job", "kill_group", "not_ignored", "not_started", "say"]

OWN_FAILURE = 125
CANNOT_EXECUTE = 126
NOT_FOUND = 127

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

    def pass_on(self, number: int) -> None:
        """Act on a signal that ``dlm run`` has got."""

    def send(self, number: int) -> None:
        """Send a signal to all processes."""

    def wait(self) -> int:
        """Wait for the end and return the exit code. ``send`` can be used until ``collect``."""

    def collect(self) -> None:
        """Clean up after the end."""

    def outlives(self, seconds: float) -> bool:
        """True if a process is still alive after so many seconds."""

    def cancel(self, code: int) -> None:
        """The command has not been started, and ``dlm run`` ends with this exit code."""


def not_ignored(signals: Iterable[signal.Signals]) -> list[signal.Signals]:
    """Leave out what the parent has ignored (nohup, a background job). That stays so, here and in the command."""
    return [each for each in signals if signal.getsignal(each) != signal.SIG_IGN]


def kill_group(group: int, number: int) -> None:
    """Send a signal to a process group, as far as that exists and it is permitted."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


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
