"""What depends on the operating system. Nodes need Linux; remote clients and the cluster in memory do not."""

from __future__ import annotations

import socket
import sys

from vsync.errors import ConfigError

__all__ = ["IS_LINUX", "NO_SIGPIPE", "needs_linux", "require_linux"]

IS_LINUX = sys.platform == "linux"
#: A flag of ``send``. Where it is missing, clients rely on Python, which ignores SIGPIPE by default.
NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))


def needs_linux(what: str) -> str:
    """Return the message with which ``what`` refuses to start."""
    return (
        f"{what} needs Linux, and this system is {sys.platform}; use a Linux host or container. "
        "Remote clients and the pytest fixture dlm_cluster also work on macOS"
    )


def require_linux(what: str) -> None:
    """Raise ``ConfigError`` on any other system."""
    if not IS_LINUX:
        raise ConfigError(needs_linux(what))
