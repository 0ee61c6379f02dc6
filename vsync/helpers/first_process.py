"""Lets ``vsyncd``, ``vsync`` and ``dlm`` obey SIGTERM from their start, even as the first process of a container.

The kernel discards a signal for process 1 unless that process handles or blocks it (pid_namespaces(7)). The
container would then run until it is killed. So these programs begin with a handler that does what the default does
for other processes, and replace it once they have something to clean up.

Imports take most of the time before that. This module therefore runs at the start of ``import vsync``, and imports
almost nothing. Only a signal during the start of the interpreter itself is still lost.
"""

import os
import signal
import sys

_PROGRAMS = "vsync", "vsyncd", "vsync.daemon", "dlm"


def obey_sigterm() -> None:
    """Call it in process 1. It leaves the signals of any program alone that merely uses the libraries."""
    if _program() not in _PROGRAMS:
        return
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _exit)
        os.register_at_fork(after_in_child=_restore_default)
    # This delivers a signal that ``defer_sigterm`` has held back, and keeps children from inheriting the block.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def defer_sigterm() -> None:
    """Call it before ``exec`` of one of our programs. A blocked signal survives that, unlike a handler."""
    if os.getpid() == 1:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _program() -> str:
    first = sys.argv[0] if sys.argv else ""
    if first == "-m":  # Python is still importing the packages of the main module
        return sys.orig_argv[-len(sys.argv)].removeprefix("-m")
    return os.path.basename(first)


def _exit(number: int, frame: object) -> None:
    os._exit(128 + number)


def _restore_default() -> None:
    if signal.getsignal(signal.SIGTERM) is _exit:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
