"""Looks at the host once a second: free space, descriptors, and the configuration file.

Each look can hang with a disk, so it has a thread of its own.
"""

from __future__ import annotations

import contextlib
import errno
import os
import resource
import stat
import threading
from collections.abc import Callable
from typing import Any

from vsync.config.file import load
from vsync.errors import VsyncError
from vsync.ipc.room import KEPT_DESCRIPTORS, OWN_DESCRIPTORS
from vsync.types import ClusterConfig

__all__ = ["Gauges"]

LOOK_S = 1.0
SPARE = OWN_DESCRIPTORS + 2 * KEPT_DESCRIPTORS  #: with no more free descriptors the first clients are refused


class Gauges:
    """``changed`` is called on the thread with what ``file`` says for ``node``, each time that it was edited."""

    def __init__(
        self, state_dir: str | None, file: str, node: int, changed: Callable[[ClusterConfig], None]
    ) -> None:
        self.free_bytes: int | None = None
        self.descriptors: dict[str, Any] = {}
        self._state_dir, self._file, self._node, self._changed = state_dir, file, node, changed
        self._read = self._edition()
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
            if (edition := self._edition()) not in (None, self._read):
                self._read = edition
                with contextlib.suppress(VsyncError, OSError):  # what it has said before counts
                    self._changed(load(self._file, self._node, state_dir=self._state_dir).cluster)

    def _measure(self) -> None:
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        count = _open_descriptors(limit)
        self.descriptors = {"open": count, "limit": limit, "short": limit - count <= SPARE}
        if self._state_dir is not None:
            self.free_bytes = _free_bytes(self._state_dir)

    def _edition(self) -> tuple[int, ...] | None:
        try:
            found = os.stat(self._file)
        except OSError:
            return None
        return (found.st_ino, found.st_ctime_ns, found.st_size) if stat.S_ISREG(found.st_mode) else None


def _open_descriptors(limit: int) -> int:
    try:
        return os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd")) - 1  # the size since Linux 6.2
    except OSError as e:
        return limit if e.errno in (errno.EMFILE, errno.ENFILE) else 0


def _free_bytes(path: str) -> int | None:
    try:
        found = os.statvfs(path)
    except OSError:
        return None
    return min(found.f_bavail * found.f_frsize, 1 << 61) if found.f_blocks else None
