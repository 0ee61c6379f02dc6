"""The socket at which a daemon listens."""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import socket
from pathlib import Path

from vsync.errors import TransportError
from vsync.helpers.polling import PollSet
from vsync.ipc.portability import NO_SIGPIPE


class Listener:
    """Listens at ``path`` and holds its lock. ``epoll`` reports new clients. Raises ``OSError``.

    A spare descriptor lets it refuse a client when the process has no other. Without the spare it is not polled,
    because it would be ready forever.
    """

    def __init__(self, path: Path, epoll: select.epoll | PollSet) -> None:
        self._path = path.absolute()  # a program may change its working directory
        self._epoll = epoll
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        with contextlib.ExitStack() as on_error:
            self._spare = os.open(os.devnull, os.O_RDONLY)
            on_error.callback(os.close, self._spare)
            self._lock = _lock(path)
            on_error.callback(os.close, self._lock)
            self.socket = listen(path)
            on_error.pop_all()
        epoll.register(self.socket, select.POLLIN)

    @property
    def has_spare(self) -> bool:
        """False while new clients have to wait for ``take_spare``."""
        return self._spare >= 0

    def turn_away(self, last_frame: bytes) -> None:
        """Accept one client with the spare descriptor, send it this frame, and close its connection."""
        spare, self._spare = self._spare, -1
        os.close(spare)
        with contextlib.suppress(OSError), self.socket.accept()[0] as client:
            client.send(last_frame, NO_SIGPIPE)
        self.take_spare()

    def take_spare(self) -> None:
        """Try to get the spare descriptor back. Another thread or process may have been quicker."""
        try:
            self._spare = os.open(os.devnull, os.O_RDONLY)
        except OSError:
            self._spare = -1
        self._epoll.modify(self.socket, select.POLLIN if self.has_spare else 0)

    def is_gone(self) -> bool:
        """True if somebody has deleted the socket, but not its directory. Any thread may ask."""
        return not os.path.lexists(self._path) and os.path.isdir(self._path.parent)

    def lock_again(self) -> None:
        """Take a new lock if the file of the current one was deleted. Raises ``OSError``."""
        if not os.fstat(self._lock).st_nlink:
            previous, self._lock = self._lock, _lock(self._path)
            os.close(previous)

    def listen_again(self) -> None:
        """Replace the socket, after ``lock_again``. Raises ``OSError``."""
        new = listen(self._path)
        self._epoll.unregister(self.socket)
        self.socket.close()
        self.socket = new
        self._epoll.register(new, select.POLLIN if self.has_spare else 0)

    def close(self) -> None:
        """Close all descriptors, which releases the lock. The files remain."""
        self.socket.close()
        os.close(self._lock)
        if self.has_spare:
            os.close(self._spare)


def _lock(path: Path) -> int:
    """Hold ``<path>.lock``: only its holder may remove a socket that was left behind."""
    fd = os.open(f"{path}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as e:
        os.close(fd)
        raise TransportError(f"the socket {path} is in use by another daemon; stop it or change the path") from e
    return fd


def listen(path: Path) -> socket.socket:
    """Return a socket that listens at ``path`` and never blocks. The caller holds the daemon's lock."""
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
