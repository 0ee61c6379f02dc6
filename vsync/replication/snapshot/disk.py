"""The calls to the file system that a snapshot needs. The simulator replaces them with a disk that fails."""

from __future__ import annotations

import errno
import os
import stat
import sys
from typing import BinaryIO

__all__ = ["Disk"]


class Disk:
    """The real file system. All methods may block, and raise ``OSError``."""

    def resolve(self, path: str) -> str:
        """Return the one name of a path, so that a symbolic link or ``chdir`` cannot give it a second owner."""
        return os.path.realpath(path)

    def random_bytes(self, size: int) -> bytes:
        """Return bytes that no other program draws."""
        return os.urandom(size)

    def open(self, path: str, flags: int) -> BinaryIO:
        """Open a regular file without a buffer. A new one is private, because the state may contain secrets."""
        if sys.platform == "win32":
            raise OSError(errno.ENOTSUP, "snapshot files need a POSIX system")
        descriptor = os.open(path, flags | os.O_NONBLOCK | os.O_NOCTTY, 0o600)
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise OSError(errno.EINVAL, "it is not a regular file")
        return open(descriptor, "rb" if flags == os.O_RDONLY else "r+b", buffering=0)

    def lock(self, file: BinaryIO) -> None:
        """Lock a file until it is closed. Raises ``BlockingIOError`` if it is locked already."""
        import fcntl  # clients also run on Windows

        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def sync(self, file: BinaryIO) -> None:
        """Make the contents of a file durable."""
        os.fsync(file.fileno())

    def rename(self, old: str, new: str) -> None:
        """Replace ``new`` durably. After a crash it is either the previous file or this one."""
        os.replace(old, new)
        directory = os.open(os.path.dirname(new), os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)

    def remove(self, path: str) -> None:
        """Delete a file."""
        os.unlink(path)
