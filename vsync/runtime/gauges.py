"""Looks at the host once a second: free space, descriptors, and the configuration file.

Each look can hang with a disk, so it has a thread of its own.
"""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import resource
import stat
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from vsync.cluster.keystore.folder import Folder
from vsync.config.file import load
from vsync.errors import VsyncError
from vsync.ipc.room import KEPT_DESCRIPTORS, OWN_DESCRIPTORS
from vsync.runtime.storage.set_aside import SetAside, set_aside_files
from vsync.types.views import ClusterConfig

LOOK_S = 1.0
_SESSION_DESCRIPTORS = 2  #: a socket and a lease page
#: With no more free descriptors than this, a new session may not fit beside the reserves, and is then refused.
SPARE = OWN_DESCRIPTORS + 2 * KEPT_DESCRIPTORS + _SESSION_DESCRIPTORS
SPARE_PAGES = 16  #: each new session needs one lease page
SPARE_INODES = 8  #: a change of the keys creates several files


class FreeSpace(NamedTuple):
    """What an unprivileged user may still use."""

    bytes: int | None  #: ``None``: the file system reports no size
    lacks_inodes: bool

    def lacks(self, size: int) -> bool:
        """True if new files of this size in all may not fit."""
        return self.lacks_inodes or (self.bytes is not None and self.bytes < size)


class Gauges:
    """``changed`` is called on the thread with what ``file`` says for ``node``, each time that it was edited."""

    def __init__(
        self, state_dir: str | None, file: str, node: int, changed: Callable[[ClusterConfig], None]
    ) -> None:
        self.free_bytes: int | None = None
        self.lacks_inodes = False  #: on the disk of the state directory
        self.pages: Path | None = None  #: the directory of the lease pages, if the node serves clients
        self.runtime_full = False  #: the file system of that directory
        self.unwritable = False  #: no new file can be created in the state directory
        self.set_aside: list[SetAside] = []  #: the files of stores in that directory that are out of use
        self.descriptors: dict[str, Any] = {}
        self._state_dir, self._file, self._node, self._changed = state_dir, file, node, changed
        self._read = edition(file)
        self._looks: tuple[Callable[[], None], ...] = ()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="vsync-gauges", daemon=True)
        self._measure()

    def start(self, *looks: Callable[[], None]) -> None:
        """Begin to look. The thread also calls ``looks`` each time."""
        self._looks = looks
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        if self._thread.is_alive():
            self._thread.join(LOOK_S)

    def _run(self) -> None:
        while not self._closed.wait(LOOK_S):
            self._measure()
            for look in self._looks:
                look()
            if (present := edition(self._file)) not in (None, self._read):
                self._read = present
                with contextlib.suppress(VsyncError, OSError):  # what it has said before counts
                    self._changed(load(self._file, self._node, state_dir=self._state_dir).cluster)

    def _measure(self) -> None:
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        count = _open_descriptors(limit)
        self.descriptors = {"open": count, "limit": limit, "short": limit - count <= SPARE}
        state = free_space(self._state_dir) if self._state_dir is not None else None
        self.free_bytes, self.lacks_inodes = state and state.bytes, bool(state and state.lacks_inodes)
        runtime = free_space(self.pages) if self.pages is not None else None
        self.runtime_full = runtime is not None and runtime.lacks(SPARE_PAGES * mmap.PAGESIZE)
        self.unwritable = self._state_dir is not None and _is_unwritable(Path(self._state_dir))
        with contextlib.suppress(OSError):  # the disk has its own finding
            self.set_aside = [] if self._state_dir is None else set_aside_files(Path(self._state_dir))


def edition(file: str | Path) -> tuple[int, ...] | None:
    """Return a value that changes with the file; ``None`` if that is not a regular file."""
    try:
        found = os.stat(file)
    except OSError:
        return None
    return (found.st_ino, found.st_ctime_ns, found.st_size) if stat.S_ISREG(found.st_mode) else None


def _open_descriptors(limit: int) -> int:
    try:
        return os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd")) - 1  # the size since Linux 6.2
    except OSError as e:
        return limit if e.errno in (errno.EMFILE, errno.ENFILE) else 0


def _is_unwritable(state_dir: Path) -> bool:
    """The node keeps its files open, so it would notice that only at a change of the keys, or at its next start."""
    directories = (state_dir, Folder(state_dir).path)
    return any(os.path.isdir(each) and not os.access(each, os.W_OK, effective_ids=True) for each in directories)


def free_space(path: str | Path) -> FreeSpace | None:
    """Return the room for a directory that may not exist yet; ``None`` if that cannot be found out."""
    try:
        nearest = next(each for each in (Path(path), *Path(path).absolute().parents) if each.exists())
        found = os.statvfs(nearest)
    except OSError:
        return None
    size = min(found.f_bavail * found.f_frsize, 1 << 61) if found.f_blocks else None
    has_inode_limit = found.f_files > 0  # btrfs and others allocate inodes as needed, and report none
    return FreeSpace(size, has_inode_limit and found.f_favail < SPARE_INODES)
