"""What depends on the operating system. Nodes need Linux; remote clients and the cluster in memory do not."""

from __future__ import annotations

import socket
import sys

from vsync.errors import ConfigError

__all__ = ["IS_LINUX", "NO_SIGPIPE", "needs_linux", "refuse_windows", "require_linux"]

IS_LINUX = sys.platform == "linux"
#: A flag of ``send``. Where it is missing, clients rely on Python, which ignores SIGPIPE by default.
NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))
_USE_WSL = "on Windows, run this program in WSL (Windows Subsystem for Linux) or in a Linux container"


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


def require_linux(what: str) -> None:
    """Raise ``ConfigError`` on any other system."""
    if not IS_LINUX:
        raise ConfigError(needs_linux(what))
