"""The calls to the file system that a snapshot needs. The simulator replaces them with a disk that fails."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import sys
from collections.abc import Callable
from typing import BinaryIO


class Disk:
    """The real file system. All methods may block, and raise ``OSError``."""

    def resolve(self, path: str) -> str:
        """Return the one name of a path, so that a symbolic link or ``chdir`` cannot give it a second owner."""
        return os.path.realpath(path)

    def is_directory(self, path: str) -> bool:
        """True for an existing directory."""
        return os.path.isdir(path)

    def list_files(self, directory: str, accepts: Callable[[str], object]) -> dict[str, int]:
        """Return the paths of the files whose names are accepted, with the time of their last change."""
        changed = {}
        for name in filter(accepts, os.listdir(directory)):
            with contextlib.suppress(FileNotFoundError):  # its owner has just renamed it
                path = os.path.join(directory, name)
                changed[path] = os.stat(path).st_mtime_ns
        return changed

    def check_replaceable(self, path: str, unfinished: str) -> None:
        """Raise if ``unfinished`` could never be created, or never be renamed to ``path``. It must not exist."""
        try:
            self.open(unfinished, os.O_RDWR | os.O_CREAT | os.O_EXCL).close()
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):  # there may be room by the time of the save
                return
            raise OSError(error.errno, f"{unfinished!r} cannot be created: {error.strerror}") from error
        self.remove(unfinished)
        if not os.path.exists(path):
            return
        directory = os.stat(os.path.dirname(path))
        if directory.st_mode & stat.S_ISVTX and os.geteuid() not in (0, directory.st_uid, os.stat(path).st_uid):
            raise OSError(errno.EPERM, "it belongs to another user in a sticky directory. Change its owner")
        try:
            os.link(path, unfinished)  # unlike ``ismount``, this notices a mount from the same file system
        except OSError as error:
            if error.errno == errno.EXDEV:  # after other errors, such as a lack of links, a rename may work
                text = "it is a mount point, which a save cannot replace. Mount its directory instead"
                raise OSError(errno.EBUSY, text) from None
        else:
            self.remove(unfinished)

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
