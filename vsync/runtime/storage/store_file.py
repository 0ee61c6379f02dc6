"""A node's copy of a store (``vsync.store``) in SQLite. A thread writes it, so that the ring never waits.

::

    NAME.db, NAME.db-wal    the tables ``rows`` and ``blocks``; the row with the empty key is the head
    NAME.written            how many transactions there were at least; not synced

The head has the format, the owner, the number of the transaction, the stamp, and a sum of the rows' checksums,
because SQLite has none. SQLite also drops a damaged end of its log silently, which ``NAME.written`` reveals. A file
that fails these checks is a lost disk: it may lack what this node has reported. Blocks are not read at the start;
the key of each has its checksum.

SQLite also reports a read that the disk has failed as corruption. A file therefore counts as corrupt only if the
error repeats, although all its bytes can be read.
"""

from __future__ import annotations

import contextlib
import os
import queue
import shutil
import sqlite3
import threading
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO

import msgpack

from vsync.errors import StateDirectoryError
from vsync.helpers.logs import get_logger
from vsync.helpers.shapes import COUNT, unpacked
from vsync.store.blocks import KEY_BYTES, PLENTY, RESERVE_BYTES, ReadBlock
from vsync.store.copies import STAMP_SHAPE, Copy, Stamp
from vsync.store.store import WriteRows

FORMAT = 1
RETRY_S = 0.5  #: after a write has failed
IDLE_S = 2.0  #: between measurements of the free space while nothing is written
CLOSE_S = 2.0  #: how long a stop waits for a disk that hangs

_HEAD = b""
_HEAD_SHAPE = (int, str, int, COUNT, STAMP_SHAPE, bool, COUNT)
#: Rows in one statement. Each statement gives up the GIL, and a busy node returns it only after milliseconds.
_AT_ONCE = 400
_SETUP = """
PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
PRAGMA journal_size_limit = 4194304; PRAGMA secure_delete = OFF;
CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS blocks (key BLOB PRIMARY KEY, value BLOB NOT NULL)
"""
_UNUSED = """
SELECT freelist_count * page_size, page_count * page_size
FROM pragma_freelist_count, pragma_page_size, pragma_page_count
"""
_BLOCK_KEYS = f"SELECT key FROM blocks WHERE typeof(key) = 'blob' AND length(key) = {KEY_BYTES}"  # else corrupt
_KEPT_UNUSED = 16 << 20  #: bytes. On a disk with plenty of room, a file keeps this or a quarter of it unused

_Work = tuple[WriteRows | ReadBlock, Callable[[Any], None]]
_log = get_logger("vsync.node")


class _Unusable(Exception):
    """The file is not the one that this node has written last."""


class StoreFile:
    """Call ``read`` or ``create`` first. From the first ``put`` on, only the thread uses the file."""

    def __init__(self, directory: Path, name: str, cluster: str, node: int) -> None:
        self._stem = directory.absolute() / name
        self._owner = cluster, node
        self._rows: dict[bytes, bytes] = {}  # as in the file, without the head
        self._number = self._sum = 0
        self._work: queue.SimpleQueue[_Work | None] = queue.SimpleQueue()
        #: For a store with blocks. The thread calls it with the bytes that they may still take, whenever that has
        #: changed, and with whether all blocks are lost.
        self.on_room: Callable[[int, bool], None] | None = None
        self._room = PLENTY
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"vsync-{name}", daemon=True)

    def read(self) -> Copy:
        """Return the copy, or none if the file is missing or corrupt. Raises ``StateDirectoryError``."""
        with self._translated():
            for is_repeated in (False, True):
                try:
                    return self._read()
                except sqlite3.OperationalError:
                    raise  # such as a lack of permission, which says nothing about the content
                except (sqlite3.DatabaseError, _Unusable) as error:
                    self._check_readable()
                    if is_repeated:
                        self._set_aside(error)
        return self.create(Copy(is_new=False))

    def create(self, copy: Copy) -> Copy:
        """Replace the file by this copy, and return that. Raises ``StateDirectoryError``."""
        with self._translated():
            self._delete()
            with contextlib.closing(self._connect()) as db:
                self._commit(db, WriteRows(self._stem.name, copy.stamp, copy.rows, True), copy.is_new)
        return copy

    def distrust(self) -> None:
        """Set the file aside, because it may be the only copy. Raises ``StateDirectoryError``."""
        with self._translated():
            self._set_aside(_Unusable("it may be outdated"))

    def put(self, job: WriteRows | ReadBlock, done: Callable[[Any], None]) -> None:
        """For a write, the thread calls ``done`` with the cause of each failure, and finally with an empty string.

        For a read, it calls it once, with the block or with ``None``.
        """
        if self._thread.ident is None:
            self._thread.start()
        self._work.put((job, done))

    def close(self) -> None:
        """Finish the write that is under way. A thread that hangs keeps SQLite's own lock on the file."""
        if self._thread.is_alive():
            self._closed.set()
            self._work.put(None)
            self._thread.join(CLOSE_S)

    def _path(self, suffix: str) -> Path:
        return self._stem.with_suffix(suffix)

    def _exists(self, suffix: str) -> bool:
        """Raises ``OSError`` if the disk does not answer. Since Python 3.14, ``Path.exists`` returns False then."""
        try:
            self._path(suffix).stat()
        except FileNotFoundError:
            return False
        return True

    def _check_readable(self) -> None:
        """Raise ``OSError`` unless all bytes can be read. This drops SQLite's lock, so disconnect first."""
        for suffix in (".db", ".db-wal"):
            with contextlib.suppress(FileNotFoundError), self._path(suffix).open("rb") as file:
                while file.read(1 << 20):
                    pass

    @contextlib.contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            text = f"file {self._path('.db')} cannot be used: {error}"
            raise StateDirectoryError(
                f"{text}; make it writable, free some disk space, or check the disk"
            ) from error

    def _connect(self) -> sqlite3.Connection:
        if not self._exists(".db"):  # closing another descriptor of the file would drop SQLite's lock
            self._path(".db").touch(0o600)
        db = sqlite3.connect(self._path(".db"), timeout=CLOSE_S, isolation_level=None)
        try:
            db.executescript(
                ("" if self._path(".db").stat().st_size else "PRAGMA auto_vacuum = INCREMENTAL;") + _SETUP
            )
        except BaseException:
            db.close()
            raise
        return db

    def _read(self) -> Copy:
        if not self._exists(".db"):
            raise _Unusable("it is missing")
        with contextlib.closing(self._connect()) as db:
            db.text_factory = bytes  # a damaged row may claim to be text
            rows = dict(db.execute("SELECT key, value FROM rows"))
            blocks = tuple(key for (key,) in db.execute(_BLOCK_KEYS))
        try:
            head = rows.pop(_HEAD, b"")
            version, cluster, node, number, stamp, is_new, total = unpacked(head[4:], _HEAD_SHAPE)
            is_intact = head == _sealed(head[4:]) and total == sum(map(_checksum, rows, rows.values()))
        except (ValueError, TypeError) as error:
            raise _Unusable("its content is corrupt") from error
        if not is_intact:
            raise _Unusable("its checksum is wrong")
        if version != FORMAT:
            raise StateDirectoryError(f"file {self._path('.db')} is of a later release: run that release")
        if (cluster, node) != self._owner:
            raise _Unusable(f"it belongs to node {node} of cluster {cluster!r}")
        with contextlib.suppress(FileNotFoundError):
            if number < int.from_bytes(self._path(".written").read_bytes()):
                raise _Unusable("it is older than the last write")
        self._rows, self._number, self._sum = dict(rows), number, total
        return Copy(Stamp.of(stamp), rows, is_new, blocks)

    def _set_aside(self, error: Exception) -> None:
        remedy = "this node fetches the content from the others"
        _log.error("copy_lost", path=str(self._path(".db")), error=str(error), remedy=remedy)
        if not self._exists(".db"):
            return
        if self._exists(".db.unusable"):  # a log without it is from an attempt that a crash has interrupted
            self._path(".db.unusable-wal").unlink(missing_ok=True)
            self._path(".db.unusable").unlink()
        with contextlib.suppress(FileNotFoundError):
            self._path(".db-wal").replace(self._path(".db.unusable-wal"))
        self._path(".db").replace(self._path(".db.unusable"))

    def _delete(self) -> None:
        for suffix in (".db", ".db-wal", ".written"):
            self._path(suffix).unlink(missing_ok=True)
        self._rows, self._number, self._sum = {}, 0, 0

    # -- the thread

    def _run(self) -> None:
        """The connection is a local variable: a forked child that closed it would delete its parent's log."""
        work, problem = self._work.get(), ""
        suspect: _Work | None = None  # its last attempt has failed in a way that suggests corruption
        log_may_have_gap = True  # a sync may have failed before this start
        while work is not None:
            try:
                if self._number and not self._exists(".db"):
                    raise sqlite3.DatabaseError("it is missing")
                with contextlib.closing(self._connect()) as db, self._open_written() as written:
                    while work is not None:
                        if isinstance(work[0], ReadBlock):
                            found = db.execute("SELECT value FROM blocks WHERE key = ?", (work[0].key,)).fetchone()
                            work[1](found[0] if found and type(found[0]) is bytes else None)
                        else:
                            if log_may_have_gap:
                                _merge_log(db)
                                log_may_have_gap = False
                            self._write(db, written, work[0])
                            work[1](problem := "")
                        work = self._next_work(db)
            except (OSError, sqlite3.Error) as error:
                if work is None or self._closed.is_set():
                    return
                log_may_have_gap |= getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_IOERR_FSYNC
                is_repeated = suspect is work
                if isinstance(work[0], ReadBlock):
                    suspect = work
                    if is_repeated:
                        _log.error("read_failed", path=str(self._path(".db")), error=str(error))
                        work[1](None)
                        work = self._next_work(None)
                    continue
                if str(error) != problem:
                    _log.error("write_failed", path=str(self._path(".db")), error=str(error))
                work[1](problem := str(error))
                suspect = work if self._suggests_corruption(error) else None
                if is_repeated and suspect is not None:
                    work = self._start_over(work[0], error), work[1]
                self._closed.wait(RETRY_S)

    def _suggests_corruption(self, error: Exception) -> bool:
        if type(error) is not sqlite3.DatabaseError:  # its subclasses are for full disks and the like
            return False
        try:
            self._check_readable()
        except OSError:
            return False
        return True

    def _write(self, db: sqlite3.Connection, written: BinaryIO, write: WriteRows) -> None:
        self._commit(db, write)
        with contextlib.suppress(OSError):  # a lower number refuses no file that is right
            os.pwrite(written.fileno(), self._number.to_bytes(8), 0)
        if write.blocks or (write.stamp is not None and write.stamp.position == 1):
            self._measure(db)

    def _next_work(self, db: sqlite3.Connection | None) -> _Work | None:
        while self.on_room is not None:
            with contextlib.suppress(queue.Empty):
                return self._work.get(timeout=IDLE_S)
            if db is not None:
                with contextlib.suppress(sqlite3.Error):  # the next write reports it
                    self._shrink(db)
            self._measure(db)
        return self._work.get()

    def _shrink(self, db: sqlite3.Connection) -> None:
        """Return the space of deleted blocks to the file system, in steps that delay no write for long."""
        unused, size = db.execute(_UNUSED).fetchone()
        is_due = self._room < PLENTY or unused > max(_KEPT_UNUSED, size // 4)
        for _ in range(unused >> 20 if is_due else 0):
            if not self._work.empty():
                return
            # The file becomes shorter only when the log is merged into it.
            db.executescript("PRAGMA incremental_vacuum(256); PRAGMA wal_checkpoint(TRUNCATE)")

    def _measure(self, db: sqlite3.Connection | None) -> None:
        if self.on_room is None:
            return
        with contextlib.suppress(OSError, sqlite3.Error):
            room = shutil.disk_usage(self._stem.parent).free - RESERVE_BYTES
            # Unused space within the file is no help if the log cannot grow.
            if db is not None and -RESERVE_BYTES // 2 < room < PLENTY:
                room += db.execute(_UNUSED).fetchone()[0]
            if (room := min(room, PLENTY) >> 20 << 20) != self._room:
                self._room = room
                self.on_room(room, False)

    def _open_written(self) -> BinaryIO:
        return open(os.open(self._path(".written"), os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0)

    def _start_over(self, write: WriteRows, error: Exception) -> WriteRows:
        """The file has become corrupt while the node runs. Return the write that fills a new one."""
        rows = write.rows if write.is_whole else {**self._rows, **write.rows}
        with contextlib.suppress(OSError):
            self._set_aside(error)
            self._delete()
        if self.on_room is not None:
            self.on_room(self._room, True)
        return WriteRows(write.store, write.stamp, rows, True, write.blocks)

    def _commit(self, db: sqlite3.Connection, write: WriteRows, is_new: bool = False) -> None:
        rows, total = self._rows, self._sum
        wanted = {**dict.fromkeys(rows), **write.rows} if write.is_whole else write.rows
        changes = {key: value for key, value in wanted.items() if value != rows.get(key)}
        for key, value in changes.items():
            total += _checksum(key, value) - _checksum(key, rows.get(key))
        head = msgpack.packb((FORMAT, *self._owner, self._number + 1, write.stamp, is_new, total))
        first, *rest = *_statements("blocks", write.blocks), *_statements("rows", {**changes, _HEAD: _sealed(head)})
        for statement in (("BEGIN", ()), first, *rest, ("COMMIT", ())) if rest else (first,):
            db.execute(*statement)
        self._number, self._sum = self._number + 1, total
        for key, value in changes.items():
            if value is None:
                del rows[key]
            else:
                rows[key] = value


def _merge_log(db: sqlite3.Connection) -> None:
    """Copy the log into the database, and empty it.

    Linux marks the pages of a failed sync as clean, so they can be read, but may never reach the disk. After a
    power cut, SQLite would drop the log from that gap on, with every write that was confirmed since.
    """
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def _statements(table: str, changes: Mapping[bytes, bytes | None]) -> Iterator[tuple[str, Sequence[bytes]]]:
    deleted = [key for key, value in changes.items() if value is None]
    replaced = [(key, value) for key, value in changes.items() if value is not None]
    for start in range(0, len(deleted), _AT_ONCE):
        keys = deleted[start : start + _AT_ONCE]
        yield f"DELETE FROM {table} WHERE key IN ({', '.join('?' * len(keys))})", keys
    for start in range(0, len(replaced), _AT_ONCE):
        rows = replaced[start : start + _AT_ONCE]
        yield f"REPLACE INTO {table} VALUES {', '.join(['(?, ?)'] * len(rows))}", [*chain.from_iterable(rows)]


def _checksum(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else zlib.crc32(value, zlib.crc32(key, len(key)))


def _sealed(head: bytes) -> bytes:
    return zlib.crc32(head).to_bytes(4) + head
