"""The file of a store on a disk whose syncs fail, or whose space is limited.

The real ``StoreFile`` and ``Reserve`` decide, without their thread. SQLite and the file system are a model:

* A failed sync leaves a gap in the log. Later processes still read all of it, but a power cut drops everything from
  the gap on, unless the log has been merged.
* Only blocks take space, ``WEIGHT`` bytes for each of theirs. A write briefly needs twice its size.
"""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from tests.lab.patches import Altered, patched
from vsync.runtime.storage import reserve
from vsync.runtime.storage.database import FAILURES
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.blocks import PLENTY, size_of
from vsync.store.copies import Copy
from vsync.store.store import WriteRows

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode

WEIGHT = 4096  #: so that a few short writes fill a reserve of some MiB
IDLE_US = 60_000  #: between two measurements of the free space
_ROWS_BYTES = 32 << 10  # that each write needs
_UNLIMITED = 1 << 50


@contextmanager
def modelled(host: SimNode, store: str, folder: Path) -> Iterator[SimFile]:
    """While this context lasts, the writes of this store pass a ``SimFile``. It gets a new directory."""
    folder.mkdir()
    file = host.modelled_files[store] = SimFile(host, store, folder)
    file.open()
    try:
        yield file
    finally:
        del host.modelled_files[store]
        shutil.rmtree(folder)


class SimFile:
    """It outlasts the processes of its host. It also plays their connection to SQLite."""

    def __init__(self, host: SimNode, store: str, folder: Path) -> None:
        self.host, self.store, self.folder = host, store, folder
        self.fails_syncs = False
        self.is_quota = True  #: The file system does not report the limit.
        self.cached: WriteRows | None = None  #: Its sync has failed, but the next process would find it.
        self.on_room: Callable[[int], None] = lambda room: None
        self._limit = _UNLIMITED
        self._blocks: set[bytes] = set()
        self._before_gap: tuple[Copy, dict[bytes, bytes]] | None = None
        self._process: _StoreFile

    # -- faults

    def leave_free(self, size: int) -> None:
        """Limit the space to what is in use, and so many bytes."""
        self._limit += size - self._free_bytes()

    def cut_power(self) -> None:
        """No process runs, and the page cache is lost."""
        if self._before_gap is not None:
            self.host.copies[self.store], blocks = self._before_gap
            self.host.blocks = blocks if self.store == "states" else self.host.blocks
        self._before_gap = None

    # -- the process

    def open(self) -> None:
        """A process begins to use the file."""
        self.cached, self._process = None, _StoreFile(self)
        self._resize(set(self.host.blocks if self.store == "states" else ()))
        if self.store == "states":
            self._process.on_room = self._tell_room
            self.host.scheduler.after(0, self._idle, self._process)

    def attempt(self, write: WriteRows) -> str:
        """Return why a write has failed, or an empty text."""
        blocks = {key: data and range(len(data) * WEIGHT) for key, data in write.blocks.items()}
        work = replace(write, blocks=cast(Any, blocks)), lambda _: None  # only their lengths count
        with self._file_system():
            try:
                self._process._carry_out(cast(Any, self), cast(Any, self), work)
            except FAILURES as error:
                self._process._after_failure(work, error)
                return str(error)
        return ""

    def _idle(self, process: _StoreFile) -> None:
        if self.host.modelled_files.get(self.store) is self and process is self._process and self.host.up:
            with self._file_system():
                process._measure(cast(Any, self))
            self.host.scheduler.after(IDLE_US, self._idle, process)

    def _tell_room(self, room: int, _: object) -> None:
        self.on_room(room)
        self.host.disk_measured(room if room == PLENTY else room // WEIGHT)

    # -- SQLite

    def commit(self, write: WriteRows) -> set[bytes]:
        """Return the keys of the blocks after this write."""
        if _ROWS_BYTES + 2 * sum(len(data) for data in write.blocks.values() if data) > self._free_bytes():
            raise _failure("SQLITE_IOERR_WRITE" if self.is_quota else "SQLITE_FULL")
        if self.fails_syncs:
            copy, self.cached = self.host.copies[self.store], self.host.unsynced[self.store]
            self._before_gap = self._before_gap or (replace(copy, rows=dict(copy.rows)), dict(self.host.blocks))
            raise _failure("SQLITE_IOERR_FSYNC")
        self._resize({key for key in (*self._blocks, *write.blocks) if write.blocks.get(key, True)})
        return self._blocks

    def execute(self, statement: str) -> Any:
        """Merge the log, or say that no space is unused."""
        if "wal_checkpoint" in statement:
            if self.fails_syncs:
                raise _failure("SQLITE_IOERR_FSYNC")
            self._before_gap = None
        return SimpleNamespace(fetchone=lambda: (0, 0))

    def fileno(self) -> int:
        """The number of transactions is not synced, so the model does without it."""
        return -1

    # -- the file system. The files are real, but sparse

    def _resize(self, blocks: set[bytes]) -> None:
        self._blocks = blocks
        with (self.folder / f"{self.store}.db").open("ab") as file:
            file.truncate(_ROWS_BYTES + WEIGHT * sum(map(size_of, blocks)))

    def _free_bytes(self) -> int:
        return self._limit - sum(each.stat().st_size for each in os.scandir(self.folder))

    def _allocate(self, descriptor: int, offset: int, size: int) -> None:
        if (more := offset + size - os.fstat(descriptor).st_size) > self._free_bytes():
            raise OSError(errno.EDQUOT if self.is_quota else errno.ENOSPC, "no space")
        if more > 0:
            os.ftruncate(descriptor, offset + size)

    def _usage(self, _: object) -> SimpleNamespace:
        return SimpleNamespace(total=_UNLIMITED, free=_UNLIMITED if self.is_quota else self._free_bytes())

    def _file_system(self) -> AbstractContextManager[None]:
        return patched({
            (reserve, "os"): Altered(os, posix_fallocate=self._allocate),
            (reserve, "shutil"): Altered(shutil, disk_usage=self._usage),
            (reserve, "_log"): SimpleNamespace(warning=lambda *_, **__: None),
        })  # fmt: skip


class _StoreFile(StoreFile):
    def __init__(self, file: SimFile) -> None:
        super().__init__(file.folder, file.store, "simulated", file.host.id)
        self._blocks = set(file.host.blocks)
        self._closed.set()  # it must not pause between two attempts

    def _commit(self, db: Any, write: WriteRows, is_new: bool = False) -> None:
        self._blocks = db.commit(write)

    def _keep(self, db: Any) -> None:
        """``SimMachine`` does that."""

    def _report(self, event: str, error: Exception) -> None:
        """Nobody reads the log."""


def _failure(name: str) -> sqlite3.Error:
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorname, error.sqlite_errorcode = name, getattr(sqlite3, name)
    return error
