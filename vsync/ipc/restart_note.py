"""The notes beside a daemon's socket, for programs that find nobody listening there.

A daemon with a keep time leaves one when it stops gracefully. It says until when a new daemon is expected.
A daemon that has not found its cluster yet keeps another one, with the reason.
"""

from __future__ import annotations

import contextlib
import os

from vsync.helpers.clock import wall_us

_NO_WAIT = getattr(os, "O_NONBLOCK", 0)  #: a named pipe must not block the client; Windows lacks the flag
_MAX_BYTES = 64
_MAX_REASON_BYTES = 2048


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


class WaitingNote:
    """The daemon locks the file, so a note that a killed daemon has left behind does not count."""

    def __init__(self, socket: os.PathLike[str]) -> None:
        self._path, self._why = f"{os.fspath(socket)}.waiting", ""
        self._file = contextlib.ExitStack()

    def write(self, why: str) -> None:
        """Replace the note. An empty text removes it. Without room for it, programs get the usual error."""
        import fcntl

        if why == self._why:
            return
        self._why, new = why, f"{self._path}.new"
        with self._file, contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            if not why:
                os.unlink(self._path)
                return
            os.makedirs(os.path.dirname(self._path) or ".", 0o755, exist_ok=True)
            file = opened.enter_context(open(new, "wb", buffering=0))
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            file.write(why.encode(errors="replace"))
            os.chmod(new, 0o644)
            os.replace(new, self._path)
            self._file = opened.pop_all()


def why_waiting(socket: str | os.PathLike[str]) -> str:
    """Return why the daemon of this socket runs no node yet; nothing if no daemon is waiting."""
    with contextlib.suppress(OSError, ValueError, ImportError):
        import fcntl

        with open(os.open(f"{os.fspath(socket)}.waiting", os.O_RDONLY | _NO_WAIT), "rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return file.read(_MAX_REASON_BYTES).decode(errors="replace")
    return ""


def second_socket(path: str) -> str:
    """Return where the daemon at ``path`` says whether it waits for its disk."""
    return f"{path}.why"
