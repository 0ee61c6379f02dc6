"""Disk space that a node holds in a file, and releases when a write fails for lack of space.

The free space that a file system reports does not show a quota. So the states could take the last byte, and then
neither their deletion nor a counter nor a restart would work. While the file is missing, the free space is what can
be allocated. That is less than the states need for new data, until the file can be allocated again.

Any thread may release the file. Only the thread of the states allocates it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import tempfile
from pathlib import Path

from vsync.helpers.logs import get_logger

FILE = "states.reserve"
STEP = 1 << 20  #: The file has a multiple of this size.
LEAST_BYTES = 4 << 20  #: Removals are refused unless more than ``LAST_BYTES`` remain after the release.
MOST_BYTES = 32 << 20

_UNLIMITED = 1 << 60
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
#: SQLite reports an exceeded quota like any other failure of the call. A needless release is undone soon.
_SQLITE_NO_SPACE = ("SQLITE_FULL", "SQLITE_IOERR_WRITE", "SQLITE_IOERR_FSYNC", "SQLITE_CANTOPEN")
_log = get_logger("vsync.node")


def release_after(error: Exception, directory: Path) -> bool:
    """Release the reserve if this error may mean a lack of space. Return whether that has freed something."""
    if getattr(error, "errno", 0) in _NO_SPACE or getattr(error, "sqlite_errorname", "") in _SQLITE_NO_SPACE:
        with contextlib.suppress(OSError):
            (directory / FILE).unlink()
            _log.warning("reserve_released", path=str(directory / FILE), error=str(error))
            return True
    return False


class Reserve:
    """The reserve beside a ``database``. It has about half the size of that, so a small store has a small one."""

    def __init__(self, database: Path) -> None:
        self._database, self._file = database, database.with_name(FILE)
        self._size = 0  # what this process has allocated. A copied file may be sparse
        self._wanted = 0  # for the writes since the last measurement

    def prepare(self, size: int) -> None:
        """Make sure that a write of this size can still finish in the released space. It cannot be withdrawn."""
        with contextlib.suppress(OSError):
            self._wanted = self._needed(size)
            if self._wanted > self._size:
                self._resize(self._wanted)

    def free_bytes(self, has_blocks: bool) -> int:
        """Adjust the reserve, and return the free space including it. A store without blocks has none."""
        wanted, self._wanted = self._wanted, 0
        with contextlib.suppress(OSError):  # a file system that cannot allocate has no reserve
            if not has_blocks:
                self._size = 0
                self._file.unlink(missing_ok=True)
                return self.reported_bytes()
            if self._file.exists() and not wanted and (needed := self._needed(0)) != self._size:
                self._resize(needed)
            if not self._file.exists():
                self._size = 0
                return self._restore(self._needed(0))
        return self.reported_bytes() + self._size

    def _needed(self, write: int) -> int:
        """A write takes its size twice: in SQLite's log, and in the database."""
        return min((self._database.stat().st_size // 2 + 2 * write) // STEP * STEP + LEAST_BYTES, MOST_BYTES)

    def reported_bytes(self) -> int:
        """Return the free space according to the file system, which knows nothing of a quota."""
        with contextlib.suppress(OSError):
            if (disk := shutil.disk_usage(self._file.parent)).total:  # ramfs, for example, reports no size
                return disk.free
        return _UNLIMITED

    def fits(self, size: int) -> bool:
        """True if so many bytes are free, also within a quota."""
        if size > self.reported_bytes():
            return False
        try:
            with tempfile.TemporaryFile(dir=self._file.parent) as file:
                os.posix_fallocate(file.fileno(), 0, size)
        except OSError as error:
            return error.errno not in _NO_SPACE
        return True

    def _resize(self, size: int) -> None:
        """Change the file if it exists, and release it if it cannot grow."""
        try:
            with self._file.open("r+b", buffering=0) as file:
                os.posix_fallocate(file.fileno(), 0, size)
                file.truncate(size)
            self._size = size
        except OSError as error:
            if not release_after(error, self._file.parent):
                raise

    def _restore(self, size: int) -> int:
        """Create the file if twice its size is free, so that the next write does not release it again."""
        if (free := self.reported_bytes()) < 2 * size:
            return free
        allocated = 0
        try:
            with open(os.open(self._file, os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
                while allocated < 2 * size:
                    os.posix_fallocate(file.fileno(), allocated, STEP)
                    allocated += STEP
                file.truncate(size)
        except OSError as error:
            self._file.unlink(missing_ok=True)
            return allocated if error.errno in _NO_SPACE else free
        self._size = size
        return free
