"""The SQLite database of a store: its tables, and what its errors say about the file.

::

    checked_rows    each row with its checksum; the row with the empty key is the head
    blocks          the key of each has its checksum
    rows            the table of release 0.7.0, which has no checksums. It is now a view of ``checked_rows``

Release 0.7.0 reads and writes through the view, so it can still use the file. Its rows have no checksum, until
this release starts again. A checksum is in the same page as its row, so it costs no further write.
"""

from __future__ import annotations

import contextlib
import sqlite3
import zlib
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import msgpack

from vsync.helpers.files import exists
from vsync.helpers.shapes import COUNT, unpacked
from vsync.runtime.storage.set_aside import log_of
from vsync.store.blocks import key_of, place_of
from vsync.store.copies import STAMP_SHAPE, Stamp

FORMAT = 1
HEAD = b""  #: the key of the head
LOCK_S = 2.0  #: how long a start waits for the previous process to release the file
#: Rows in one statement. Each statement gives up the GIL, and a busy node returns it only after milliseconds.
AT_ONCE = 333  # SQLite before 3.32 allows 999 parameters

Statement = tuple[str, Sequence[bytes | int]]

_SETUP = """
PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
PRAGMA journal_size_limit = 4194304; PRAGMA secure_delete = OFF;
CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS blocks (key BLOB PRIMARY KEY, value BLOB NOT NULL)
"""
_ADD_CHECKSUMS = """
BEGIN;
ALTER TABLE rows RENAME TO checked_rows;
ALTER TABLE checked_rows ADD COLUMN checksum INTEGER;
CREATE VIEW rows AS SELECT key, value FROM checked_rows;
CREATE TRIGGER put_row INSTEAD OF INSERT ON rows
    BEGIN REPLACE INTO checked_rows VALUES (new.key, new.value, NULL); END;
CREATE TRIGGER delete_row INSTEAD OF DELETE ON rows
    BEGIN DELETE FROM checked_rows WHERE key = old.key; END;
COMMIT
"""
_HEAD_SHAPE = (int, str, int, COUNT, STAMP_SHAPE, bool, COUNT)
#: Our statements never vary, so these results come from a corrupt schema or a corrupt length.
_CODES_OF_CORRUPTION = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_TOOBIG)
_WRITE_VERSION_AT, _WAL_VERSION = 18, 2  # in the header of a database


class Unusable(Exception):
    """The file is not the one that this node has written last."""


#: SQLite quotes a corrupt schema in its message, which Python then cannot decode.
FAILURES = (OSError, sqlite3.Error, UnicodeDecodeError, Unusable)


class Head(NamedTuple):
    """What a file says about itself."""

    version: int
    cluster: str
    node: int
    number: int  #: of the transaction
    stamp: Stamp | None
    is_new: bool
    total: int  #: The sum of the checksums of all other rows. It reveals a row that is missing or outdated.

    def encode(self) -> bytes:
        """Return its row."""
        packed: bytes = msgpack.packb(self)
        return zlib.crc32(packed).to_bytes(4) + packed

    @classmethod
    def decode(cls, row: object) -> Head | None:
        """Return ``None`` if the row is corrupt."""
        if type(row) is not bytes or row[:4] != zlib.crc32(row[4:]).to_bytes(4):
            return None
        try:
            version, cluster, node, number, stamp, is_new, total = unpacked(row[4:], _HEAD_SHAPE)
        except ValueError:
            return None
        return cls(version, cluster, node, number, Stamp.of(stamp), is_new, total)


def checksum(key: bytes, value: bytes | None) -> int:
    """Return that of a row, or 0 if there is none."""
    return 0 if value is None else zlib.crc32(value, zlib.crc32(key, len(key)))


def connect(path: Path) -> sqlite3.Connection:
    """Open or create a database. No other connection to it may be open. Raises one of ``FAILURES``."""
    if not exists(path):
        path.touch(0o600)
    with path.open("rb") as file:
        header = file.read(_WRITE_VERSION_AT + 1)
    if header[_WRITE_VERSION_AT:] > bytes([_WAL_VERSION]):  # SQLite would report that as a lack of permission
        raise Unusable("its header is corrupt")
    db = sqlite3.connect(path, timeout=LOCK_S, isolation_level=None)
    db.text_factory = bytes  # a corrupt value may claim to be text
    try:
        db.executescript(("" if header else "PRAGMA auto_vacuum = INCREMENTAL;") + _SETUP)
    except BaseException:
        db.close()
        raise
    return db


def has_checksums(db: sqlite3.Connection) -> bool:
    """False for a new file, and for one that only release 0.7.0 has used."""
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = 'checked_rows'").fetchall())


def rows_query(db: sqlite3.Connection) -> str:
    """Return the query for the key, the value and the checksum of each row."""
    return f"SELECT key, value, {'checksum FROM checked_rows' if has_checksums(db) else 'NULL FROM rows'}"


def add_checksums(db: sqlite3.Connection) -> None:
    """Give the file the current tables. It must be new or verified, because a corrupt one must not change."""
    if not has_checksums(db):
        db.executescript(_ADD_CHECKSUMS)


def suggests_corruption(error: Exception) -> bool:
    """False for a full disk, a lack of permission and the like, which say nothing about the content.

    SQLite also reports a read that the disk has failed as corruption, so see ``check_readable``.
    """
    is_plain = type(error) is sqlite3.DatabaseError or isinstance(error, UnicodeDecodeError | Unusable)
    return is_plain or getattr(error, "sqlite_errorcode", 0) & 0xFF in _CODES_OF_CORRUPTION


def check_readable(path: Path) -> None:
    """Raise ``OSError`` unless all bytes can be read. This drops SQLite's lock, so disconnect first."""
    for each in (path, log_of(path)):
        with contextlib.suppress(FileNotFoundError), each.open("rb") as file:
            while file.read(1 << 20):
                pass


def read_block(db: sqlite3.Connection, key: bytes) -> bytes | None:
    """Return what is stored under this key, which may be corrupt."""
    found = db.execute("SELECT value FROM blocks WHERE key = ?", (key,)).fetchone()
    return found[0] if found and type(found[0]) is bytes else None


def intact_block(db: sqlite3.Connection, key: bytes) -> bytes | None:
    """Return a block if it can be read in two attempts, and fits the checksum in its key."""
    for _ in range(2):
        with contextlib.suppress(*FAILURES):
            data = read_block(db, key)
            return data if data is not None and key_of(place_of(key), data) == key else None
    return None


def row_statements(changes: Mapping[bytes, bytes | None]) -> Iterator[Statement]:
    """Yield the statements for these changes. ``None`` deletes a key."""
    replaced = [(key, value, checksum(key, value)) for key, value in changes.items() if value is not None]
    return _statements("checked_rows", "(?, ?, ?)", changes, replaced)


def block_statements(changes: Mapping[bytes, bytes | None]) -> Iterator[Statement]:
    """Like ``row_statements``."""
    return _statements(
        "blocks", "(?, ?)", changes, [(key, data) for key, data in changes.items() if data is not None]
    )


def _statements(
    table: str, places: str, changes: Mapping[bytes, bytes | None], replaced: Sequence[Sequence[bytes | int]]
) -> Iterator[Statement]:
    deleted = [key for key, value in changes.items() if value is None]
    for start in range(0, len(deleted), AT_ONCE):
        keys = deleted[start : start + AT_ONCE]
        yield f"DELETE FROM {table} WHERE key IN ({', '.join('?' * len(keys))})", keys
    for start in range(0, len(replaced), AT_ONCE):
        rows = replaced[start : start + AT_ONCE]
        yield f"REPLACE INTO {table} VALUES {', '.join([places] * len(rows))}", [*chain.from_iterable(rows)]


def merge_log(db: sqlite3.Connection) -> None:
    """Copy the log into the database, and empty it.

    Linux marks the pages of a failed sync as clean, so they can be read, but may never reach the disk. After a
    power cut, SQLite would drop the log from that gap on, with every write that was confirmed since.
    """
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
