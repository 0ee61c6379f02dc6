"""The note that a daemon with a keep time leaves beside its socket when it stops in order.

A program that starts just then finds no socket. The note tells it that a new daemon is expected, and until when.
"""

from __future__ import annotations

import contextlib
import os

from vsync.helpers.clock import wall_us

__all__ = ["is_expected", "remaining_us", "remove", "write"]

_NO_WAIT = getattr(os, "O_NONBLOCK", 0)  #: a named pipe must not block the client; Windows lacks the flag
_MAX_BYTES = 64


def _path(socket: str | os.PathLike[str]) -> str:
    return f"{os.fspath(socket)}.restarting"


def write(socket: os.PathLike[str], keep: int) -> None:
    """Say that a daemon is expected within ``keep`` µs. Without room for the note, clients fail at once."""
    with contextlib.suppress(OSError):
        with open(_path(socket), "w") as note:
            note.write(f"{wall_us()} {keep}\n")
        os.chmod(_path(socket), 0o644)


def remove(socket: os.PathLike[str]) -> None:
    """The next daemon listens."""
    with contextlib.suppress(OSError):
        os.unlink(_path(socket))


def is_expected(socket: str) -> bool:
    """True if the daemon of this socket has stopped in order less than its keep time ago."""
    return remaining_us(socket) > 0


def remaining_us(socket: str) -> int:
    """Return for how much longer a new daemon is expected, or 0.

    Remember the result: that daemon removes the note as soon as it listens, before any client has a session.
    """
    try:
        descriptor = os.open(_path(socket), os.O_RDONLY | _NO_WAIT)
        try:
            left, keep = map(int, os.read(descriptor, _MAX_BYTES).split())
        finally:
            os.close(descriptor)
    except (OSError, ValueError):
        return 0
    elapsed = wall_us() - left
    return keep - elapsed if 0 <= elapsed < keep else 0
