"""Makes the socket at which a daemon listens."""

from __future__ import annotations

import fcntl
import os
import socket
from pathlib import Path

from vsync.errors import TransportError

__all__ = ["listen", "lock", "lock_again", "second_socket"]


def second_socket(path: str) -> str:
    """Return where the daemon at ``path`` says whether it waits for its disk."""
    return f"{path}.why"


def lock(path: Path) -> int:
    """Hold ``<path>.lock``: only its holder may remove a socket that was left behind."""
    fd = os.open(f"{path}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as e:
        os.close(fd)
        raise TransportError(f"the socket {path} is in use by another daemon; stop it or change the path") from e
    return fd


def lock_again(path: Path, held: int) -> int:
    """Return ``held``, or a new lock in its place if its file was deleted. Raises what ``lock`` raises."""
    if os.fstat(held).st_nlink:
        return held
    new = lock(path)
    os.close(held)
    return new


def listen(path: Path) -> socket.socket:
    """Return a socket that listens at ``path`` and never blocks. The caller holds ``lock``."""
    if path.exists() and not path.is_socket():
        # Never removed: a wrong path in a configuration must not destroy a file.
        raise TransportError(f"{path} exists and is not a socket; remove it or set a different socket path")
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.setblocking(False)
        listener.bind(os.fspath(path))
        path.chmod(0o666)  # the directory's permissions decide who may connect
        listener.listen(1024)  # a client that finds it full waits
    except BaseException:
        listener.close()
        raise
    return listener
