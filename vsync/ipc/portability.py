"""What depends on the platform. Nodes need Linux; remote clients and the cluster in memory do not."""

from __future__ import annotations

import os
import socket
import sys
import threading
from collections.abc import Callable
from typing import TypeVar, TypeVarTuple

from vsync.errors import ConfigError
from vsync.helpers.cpython import has_gil
from vsync.helpers.cpython import plain_signal as signal

A = TypeVarTuple("A")
R = TypeVar("R")

IS_LINUX = sys.platform == "linux"
#: A flag of ``send``. Where it is missing, clients rely on Python, which ignores SIGPIPE by default.
NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))
_USE_WSL = "on Windows, run this program in WSL (Windows Subsystem for Linux) or in a Linux container"

#: The native thread of each call that is blocking SIGPIPE. The calls of greenlets overlap in one thread.
_blocking_calls: dict[object, int] = {}


def has_systemd() -> bool:
    """True if systemd manages this host, which it does not in an ordinary container."""
    return os.path.isdir("/run/systemd/system")


def if_systemd(advice: str) -> str:
    """Return the part of a remedy that helps only where systemd runs."""
    return advice if has_systemd() else ""


def ignores_sigpipe() -> bool:
    """True unless the program has changed Python's setting. A change that C code makes later goes unnoticed."""
    return signal.getsignal(signal.SIGPIPE) == signal.SIG_IGN


def without_sigpipe(call: Callable[[*A], R], *args: *A) -> R:
    """Make a call that may write to a closed connection, but cannot pass ``NO_SIGPIPE``.

    That includes every use of OpenSSL, because even a read may send an alert. The signal is blocked only during
    the call, because new threads and child processes inherit the mask. Other systems may send the signal to any
    thread, so there a mask would not help.
    """
    if not IS_LINUX or ignores_sigpipe():
        return call(*args)
    key, thread, sigpipe = object(), threading.get_native_id(), [signal.SIGPIPE]
    is_blocked = signal.SIGPIPE in signal.pthread_sigmask(signal.SIG_BLOCK, [])
    is_blocked_by_program = is_blocked and thread not in _blocking_calls.values()
    try:
        if not is_blocked_by_program:
            _blocking_calls[key] = thread
            signal.pthread_sigmask(signal.SIG_BLOCK, sigpipe)
        return call(*args)
    finally:
        _blocking_calls.pop(key, None)
        if signal.SIGPIPE in signal.sigpending():  # unlike the next call, this keeps the GIL
            signal.sigtimedwait(sigpipe, 0)
        if not is_blocked_by_program and thread not in _blocking_calls.values():
            signal.pthread_sigmask(signal.SIG_UNBLOCK, sigpipe)


def needs_linux(what: str) -> str:
    """Return the message with which ``what`` refuses to start."""
    if sys.platform == "win32":
        return f"{what} needs Linux; {_USE_WSL}"
    return (
        f"{what} needs Linux, and this system is {sys.platform}; use a Linux host or container. "
        "Remote clients and the pytest fixture dlm_cluster also work on macOS"
    )


def refuse_windows() -> None:
    """Raise ``ConfigError`` on Windows, where a program can import the clients, but cannot connect."""
    if sys.platform == "win32":
        raise ConfigError(f"connecting to vsyncd needs Linux or macOS; {_USE_WSL}")


def require_gil() -> None:
    """Raise ``ConfigError`` if threads run in parallel: they share the state of a session without a mutex."""
    if not has_gil():
        raise ConfigError("vsync and dlm need Python's global interpreter lock, which is off; set PYTHON_GIL=1")


def require_linux(what: str) -> None:
    """Raise ``ConfigError`` on any other system."""
    if not IS_LINUX:
        raise ConfigError(needs_linux(what))
