"""A node's copy of a store (``vsync.store``) in SQLite. A thread writes it, so that the ring never waits.

::

    NAME.db, NAME.db-wal    the rows, the head and the blocks (``database``)
    NAME.written            how many transactions there were at least; not synced
    NAME.db.new             while the file is being rewritten

The head has the format, the owner, the number of the transaction, the stamp, and a sum of the rows' checksums,
because SQLite has none. SQLite also drops a damaged end of its log silently, which ``NAME.written`` reveals. A file
that fails these checks is a lost disk: it may lack what this node has reported. Blocks are not read at the start;
the key of each has its checksum.

A failed operation is repeated. The file counts as corrupt only if the error suggests that twice, although all its
bytes can be read. It is then set aside (``set_aside``). A running node has the rows in memory, so it *rewrites* the
file, and loses only the blocks that it cannot read. It does the same if somebody has deleted or replaced the file.
"""

from __future__ import annotations

import contextlib
import errno
import math
import os
import queue
import sqlite3
import threading
import time
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO

from vsync.errors import StateDirectoryError
from vsync.helpers.files import exists, sync_directory
from vsync.helpers.logs import get_logger
from vsync.helpers.text import size_text
from vsync.runtime.storage import database
from vsync.runtime.storage.database import FAILURES, FORMAT, HEAD, Head, Unusable, checksum
from vsync.runtime.storage.reserve import Reserve, release_after
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.set_aside import delete_database, diverged_files, keep_diverged, log_of, set_aside
from vsync.runtime.storage.verifier import Verifier
from vsync.store.blocks import KEY_BYTES, LAST_BYTES, PLENTY, RESERVE_BYTES, ReadBlock, size_of
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows

RETRY_S = 0.5  #: after a write has failed
IDLE_S = 2.0  #: between measurements of the free space while nothing is written
CHECK_S = 2.0  #: between checks of the file, also while the node writes
CLOSE_S = 2.0  #: how long a stop waits for a disk that hangs

_UNUSED = """
SELECT freelist_count * page_size, page_count * page_size
FROM pragma_freelist_count, pragma_page_size, pragma_page_count
"""
_BLOCK_KEYS = f"SELECT key FROM blocks WHERE typeof(key) = 'blob' AND length(key) = {KEY_BYTES}"  # else corrupt
_ROW_BYTES = 16  # that SQLite needs beside the key and the value
_KEPT_UNUSED = 16 << 20  #: bytes. With plenty of room, a file that is not mostly unused keeps this or a quarter

#: A job, and the function that gets its result. The job ``None`` checks the file.
_Work = tuple[WriteRows | ReadBlock | None, Callable[[Any], None]]
_log = get_logger("vsync.node")


class _Foreign(Unusable):
    """The file is intact, and belongs to another node."""


@dataclass(slots=True)
class _Rewritten:
    """``NAME.db.new`` is complete. It may be the only copy of the blocks, so it must not be written again."""

    lost: Sequence[bytes]  #: the blocks that it lacks
    cause: str
    is_own: bool  #: The file that it replaces is this node's.
    set_aside: Path | None = None  #: where that file is now


class StoreFile:
    """Call ``read`` or ``create`` first. From the first ``put`` on, only the thread uses the file."""

    def __init__(self, directory: Path, name: str, cluster: str, node: int) -> None:
        self.directory = directory.absolute()
        self._stem = self.directory / name
        self._file = self._path(".db")
        self._owner = cluster, node
        # What the file should have: the rows without the head, the head, and the keys of the blocks.
        self._rows: dict[bytes, bytes] = {}
        self._head = b""
        self._blocks: set[bytes] = set()
        self._number = self._sum = 0
        self.set_aside_at_start: Path | None = None  #: where ``read`` has moved this node's own file
        self.stamp_at_start: Stamp | None = None  #: what ``read`` has found, even if other rows were corrupt
        #: For a store with blocks. The thread calls it with the bytes that they may still take, whenever that has
        #: changed, and with the keys of those that a rewritten file lacks.
        self.on_room: Callable[[int, Sequence[bytes]], None] | None = None
        #: Likewise. It gets a block that nobody has asked for, if that is corrupt or has become readable again.
        self.on_block: Callable[[bytes, bytes | None], None] = lambda key, data: None
        #: After ``on_room``, the thread calls it with the path to which it has moved this node's own file.
        self.on_set_aside: Callable[[Path], None] = lambda path: None
        self._room, self._reserve = PLENTY, Reserve(self._file)
        self._work: queue.SimpleQueue[_Work | None] = queue.SimpleQueue()
        self._closed = threading.Event()
        self._is_abandoned = False  # ``close`` has returned, so another node may use the directory
        self._thread = threading.Thread(target=self._run, name=f"vsync-{name}", daemon=True)
        self._verifier, self._check_at = Verifier(), time.monotonic() + CHECK_S
        self._problem = ""  # the last one that was logged
        self._suspect: _Work | None = None  # its last attempt has failed
        self._rewritten: _Rewritten | None = None  # until it has its name
        self._kept_for: WriteRows | None = None  # so that its repetition makes no second file
        self._log_may_have_gap = True  # a sync may have failed before this start
        self._is_name_unsynced = False  # a power cut could bring the previous file back

    def read(self) -> Copy:
        """Return the copy, or none if the file is missing or corrupt. Raises ``StateDirectoryError``."""
        with self._translated():
            for is_repeated in (False, True):
                try:
                    return self._read()
                except FAILURES as error:
                    if not database.suggests_corruption(error):
                        raise
                    database.check_readable(self._file)
                    if is_repeated:
                        self._give_up(error)
            if exists(new := self._path(".db.new")):  # it may have what is left of a deleted file
                _log.warning("copy_set_aside", path=str(set_aside(self._file, new)))
        return self.create(Copy(is_new=False))

    def create(self, copy: Copy, blocks: Iterable[Mapping[bytes, bytes]] = ()) -> Copy:
        """Replace the file by this copy and its blocks, and return the copy. Raises ``StateDirectoryError``."""
        with self._translated():
            delete_database(self._file)
            self._path(".written").unlink(missing_ok=True)
            self._rows, self._blocks, self._number, self._sum = {}, set(), 0, 0
            with contextlib.closing(database.connect(self._file)) as db:
                database.add_checksums(db)
                for batch in blocks:  # the file has no stamp until it has them all
                    self._commit(db, WriteRows(self._stem.name, None, {}, False, batch))
                self._commit(db, WriteRows(self._stem.name, copy.stamp, copy.rows, True), copy.is_new)
        return copy

    def distrust(self) -> None:
        """Set the file aside, because it may be the only copy. Raises ``StateDirectoryError``."""
        with self._translated():
            self._give_up(Unusable("it may be outdated"))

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
            self._is_abandoned = True

    def _path(self, suffix: str) -> Path:
        return self._stem.with_suffix(suffix)

    @contextlib.contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except FAILURES as error:
            text = f"file {self._file} cannot be used: {error}"
            raise StateDirectoryError(
                f"{text}; make it writable, free some disk space, or check the disk"
            ) from error

    def _connect(self) -> sqlite3.Connection:
        if not exists(self._file):
            raise Unusable("it is missing")
        return database.connect(self._file)

    def _read(self) -> Copy:
        with contextlib.closing(self._connect()) as db:
            found = db.execute(database.rows_query(db)).fetchall()
            blocks = tuple(key for (key,) in db.execute(_BLOCK_KEYS))
            rows = {key: value for key, value, _ in found}
            try:
                sums = {key: checksum(key, value) for key, value in rows.items()}
            except TypeError as error:
                raise Unusable("its content is corrupt") from error
            head = self._verified_head(rows.pop(HEAD, b""), sum(sums.values()) - sums.get(HEAD, 0))
            database.add_checksums(db)
            with contextlib.suppress(*FAILURES):  # a full disk must not prevent the start; the next one tries again
                delete_database(self._path(".db.new"))
                self._store_checksums(db, {key: value for key, value, stored in found if stored != sums[key]})
        self._rows, self._head, self._blocks = dict(rows), head.encode(), set(blocks)
        self._number, self._sum = head.number, head.total
        return Copy(head.stamp, rows, head.is_new, blocks)

    def _store_checksums(self, db: sqlite3.Connection, rows: Mapping[bytes, bytes]) -> None:
        """For rows of release 0.7.0. On a nearly full disk they wait, so that space remains for removals."""
        size = sum(len(key) + len(value) + _ROW_BYTES for key, value in rows.items())
        if rows and self._reserve.fits(4 * size + LAST_BYTES):  # half-empty pages, in the log and in the database
            for statement in database.row_statements(rows):
                db.execute(*statement)

    def _verified_head(self, row: bytes, total: int) -> Head:
        if (head := Head.decode(row)) is None:
            raise Unusable("its content is corrupt")
        self.stamp_at_start = head.stamp
        if head.total != total:
            raise Unusable("its checksum is wrong")
        if head.version != FORMAT:
            raise StateDirectoryError(f"file {self._file} is of a later release: run that release")
        if (head.cluster, head.node) != self._owner:
            raise _Foreign(f"it belongs to node {head.node} of cluster {head.cluster!r}")
        with contextlib.suppress(FileNotFoundError):
            if head.number < int.from_bytes(self._path(".written").read_bytes()):
                raise Unusable("it is older than the last write")
        return head

    def _give_up(self, error: Exception) -> None:
        remedy = "this node fetches the content from the others"
        _log.error("copy_lost", path=str(self._file), error=str(error), remedy=remedy)
        path = self._set_aside()
        self.set_aside_at_start = None if isinstance(error, _Foreign) else path

    def _set_aside(self) -> Path | None:
        if not exists(self._file):
            return None
        path = set_aside(self._file)
        _log.warning("copy_set_aside", path=str(path))
        return path

    # -- the thread

    def _run(self) -> None:
        """The connection is a local variable: a forked child that closed it would delete its parent's log."""
        work = self._work.get()
        while work is not None:
            try:
                self._install()
                with contextlib.closing(self._connect()) as db, self._open_written() as written:
                    opened = self._inodes()
                    while work is not None:
                        if work[0] is None and self._restore(db, opened):
                            break
                        self._carry_out(db, written, work)
                        work = self._next_work(db)
                    else:
                        self._restore(db, opened)  # closing the connection would lose a deleted file
            except FAILURES as error:
                if work is None or self._closed.is_set():
                    return
                work = self._after_failure(work, error)

    def _carry_out(self, db: sqlite3.Connection, written: BinaryIO, work: _Work) -> None:
        job, done = work
        if job is None:
            rows = ChainMap({HEAD: self._head}, self._rows)
            for key, data in self._verifier.step(db, rows, self._blocks, time.monotonic()).items():
                if data is None:
                    _log.error("read_failed", path=str(self._file), error="a block is corrupt or unreadable")
                self.on_block(key, data)
            done(None)
        elif isinstance(job, ReadBlock):
            done(database.read_block(db, job.key))
        else:
            if self._log_may_have_gap:
                database.merge_log(db)
                self._log_may_have_gap = False
            if self._is_name_unsynced:
                sync_directory(self._file.parent)
                self._is_name_unsynced = False
            if job.keeps_previous and job is not self._kept_for:
                self._keep(db)
                self._kept_for = job
            self._write(db, written, job)
            self._problem = ""
            done("")

    def _after_failure(self, work: _Work, error: Exception) -> _Work | None:
        """Return what to do next. A write is repeated until it succeeds, and other jobs are repeated once."""
        (job, done), is_repeated = work, self._suspect is work
        release_after(error, self._file.parent)
        self._log_may_have_gap |= getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_IOERR_FSYNC
        is_corrupt = not isinstance(job, ReadBlock) and self._is_corrupt(error)
        if isinstance(job, WriteRows):
            self._report("write_failed", error)
            done(str(error))
            self._suspect = work if is_corrupt else None
        else:
            self._suspect = work
        if is_repeated and is_corrupt:
            self._repair(error)
        if isinstance(job, WriteRows):
            self._closed.wait(RETRY_S)
        elif is_repeated:
            if not is_corrupt:
                self._report("read_failed", error)
            done(None)
            return self._next_work(None)
        return work

    def _report(self, event: str, error: Exception) -> None:
        if self._problem != str(error):
            self._problem = str(error)
            _log.error(event, path=str(self._file), error=self._problem)

    def _is_corrupt(self, error: Exception) -> bool:
        if not database.suggests_corruption(error):
            return False
        try:
            database.check_readable(self._file)
        except OSError:
            return False
        return True

    # -- rewriting the file

    def _inodes(self) -> list[int | None]:
        return [path.stat().st_ino if exists(path) else None for path in (self._file, log_of(self._file))]

    def _restore(self, db: sqlite3.Connection, opened: Sequence[int | None]) -> bool:
        """Rewrite the file if it has been deleted or replaced, and return whether that has closed the connection.

        SQLite does not notice that, and continues to write to a file that no start will find.
        """
        try:
            if (found := self._inodes()) == opened or self._is_abandoned:
                return False
            lost = self._copy(db)
        except FAILURES as error:  # the connection may have the only copy, so it stays open
            self._report("write_failed", error)
            return False
        db.close()
        self._rewritten = _Rewritten(lost, "it was deleted or replaced", is_own=found[0] == opened[0])
        self._install()
        return True

    def _repair(self, cause: Exception) -> None:
        """Rewrite a corrupt file, if the disk allows that. Otherwise the next failure tries again."""
        try:
            with contextlib.ExitStack() as stack:
                try:
                    db = stack.enter_context(contextlib.closing(self._connect()))
                except FAILURES as error:
                    if not self._is_corrupt(error):
                        raise
                    db = None
                lost = self._copy(db)
            self._rewritten = _Rewritten(lost, str(cause), is_own=True)
            self._install()
        except FAILURES as error:
            self._report("write_failed", error)

    def _copy(self, db: sqlite3.Connection | None) -> list[bytes]:
        """Write ``NAME.db.new``, with the blocks that ``db`` can supply. Return the keys of the others."""
        path, lost = self._path(".db.new"), list[bytes]()
        delete_database(path)
        size = sum(map(len, self._rows.values())) + (0 if db is None else sum(map(size_of, self._blocks)))
        if size > self._reserve.reported_bytes():  # each attempt would fill the disk for all other files
            raise OSError(errno.ENOSPC, f"a copy of the file needs more than {size_text(size)} of free space")
        try:
            with contextlib.closing(database.connect(path)) as new:
                database.add_checksums(new)
                for key in sorted(self._blocks):
                    if db is None or (data := database.intact_block(db, key)) is None:
                        lost.append(key)
                    else:
                        new.execute("INSERT INTO blocks VALUES (?, ?)", (key, data))
                for statement in database.row_statements({**self._rows, HEAD: self._head}):
                    new.execute(*statement)
                database.merge_log(new)  # closing does so too, but would not report a failure
        except BaseException:
            delete_database(path)  # it may have filled the disk
            raise
        return lost

    def _install(self) -> None:
        """Replace the file by ``NAME.db.new``, if that is waiting. No connection is open. It can be repeated."""
        if (new := self._rewritten) is None:
            return
        if self._is_abandoned:
            raise OSError(errno.ECANCELED, "the node has stopped")
        new.set_aside = self._set_aside() or new.set_aside
        log_of(self._file).unlink(missing_ok=True)
        self._path(".db.new").replace(self._file)
        self._blocks.difference_update(new.lost)
        self._rewritten, self._suspect, self._is_name_unsynced = None, None, True
        _log.error("copy_rewritten", path=str(self._file), error=new.cause, lost_blocks=len(new.lost))
        if self.on_room is not None:
            self.on_room(self._room, new.lost)
        if new.set_aside is not None and new.is_own:
            self.on_set_aside(new.set_aside)

    def _keep(self, db: sqlite3.Connection) -> None:
        """Copy the file for an operator. It stays in use meanwhile, so that a crash leaves the node its copy."""
        if any(map(self._is_copy, diverged_files(self._file))):  # from before a restart
            sync_directory(self._file.parent)
            return
        lost = self._copy(db)
        path = keep_diverged(self._path(".db.new"), self._file)
        _log.error("copy_diverged", path=str(path), lost_blocks=len(lost))

    def _is_copy(self, path: Path) -> bool:
        """True if this file is intact, and has all data of the present one."""
        head = Head.decode(self._head)
        with contextlib.suppress(StateDirectoryError), contextlib.closing(salvage(path)) as found:
            saved = found.saved
            is_same = head is not None and saved.stamp == head.stamp and saved.rows.items() <= self._rows.items()
            return is_same and not saved.gaps
        return False

    # -- writes, and the room for them

    def _write(self, db: sqlite3.Connection, written: BinaryIO, write: WriteRows) -> None:
        if size := sum(len(data) for data in write.blocks.values() if data):
            self._reserve.prepare(size)
        self._commit(db, write)
        with contextlib.suppress(OSError):  # a lower number refuses no file that is right
            os.pwrite(written.fileno(), self._number.to_bytes(8), 0)
        if write.blocks or (write.stamp is not None and write.stamp.position == 1):
            self._measure(db)

    def _next_work(self, db: sqlite3.Connection | None) -> _Work | None:
        while time.monotonic() < self._check_at:
            with contextlib.suppress(queue.Empty):
                return self._work.get(timeout=IDLE_S)
            if db is not None and self.on_room is not None:
                with contextlib.suppress(*FAILURES):  # the next write reports it
                    self._shrink(db)
            self._measure(db)
        self._check_at = math.inf  # until this check is over, so that a slow one cannot starve the other jobs
        return None, self._checked

    def _checked(self, _: None) -> None:
        self._check_at = time.monotonic() + CHECK_S

    def _shrink(self, db: sqlite3.Connection) -> None:
        """Return the space of deleted blocks to the file system, in steps that delay no write for long."""
        unused, size = db.execute(_UNUSED).fetchone()
        is_due = self._room < PLENTY or unused > min(max(_KEPT_UNUSED, size // 4), 3 * size // 4)
        for _ in range(math.ceil(unused / (1 << 20)) if is_due and unused >> 20 else 0):
            if not self._work.empty():
                return
            # The file becomes shorter only when the log is merged into it.
            db.executescript("PRAGMA incremental_vacuum(256); PRAGMA wal_checkpoint(TRUNCATE)")

    def _measure(self, db: sqlite3.Connection | None) -> None:
        if self.on_room is None:
            return
        with contextlib.suppress(*FAILURES):
            # The log takes its size again when it is merged. Within the reserve, that could be the last space.
            log = log_of(self._file)
            if db is not None and 0 < log.stat().st_size < self._reserve.reported_bytes() < RESERVE_BYTES:
                database.merge_log(db)
        with contextlib.suppress(*FAILURES):
            room = self._reserve.free_bytes(bool(self._blocks)) - RESERVE_BYTES
            # Unused space within the file is no help if the log cannot grow.
            if db is not None and -RESERVE_BYTES // 2 < room < PLENTY:
                room += db.execute(_UNUSED).fetchone()[0]
            if (room := min(room, PLENTY) >> 20 << 20) != self._room:
                self._room = room
                self.on_room(room, ())

    def _open_written(self) -> BinaryIO:
        return open(os.open(self._path(".written"), os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0)

    def _commit(self, db: sqlite3.Connection, write: WriteRows, is_new: bool = False) -> None:
        rows, total = self._rows, self._sum
        wanted = {**dict.fromkeys(rows), **write.rows} if write.is_whole else write.rows
        changes = {key: value for key, value in wanted.items() if value != rows.get(key)}
        for key, value in changes.items():
            total += checksum(key, value) - checksum(key, rows.get(key))
        head = Head(FORMAT, *self._owner, self._number + 1, write.stamp, is_new, total).encode()
        first, *rest = chain(
            database.block_statements(write.blocks), database.row_statements({**changes, HEAD: head})
        )
        for statement in (("BEGIN", ()), first, *rest, ("COMMIT", ())) if rest else (first,):
            db.execute(*statement)
        self._head, self._number, self._sum = head, self._number + 1, total
        for key, data in write.blocks.items():
            self._blocks.discard(key) if data is None else self._blocks.add(key)
        for key, value in changes.items():
            if value is None:
                del rows[key]
            else:
                rows[key] = value
