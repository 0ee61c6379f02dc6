"""The SQLite database of a store: its tables, and what its errors say about the file."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path

from vsync.helpers.files import exists
from vsync.runtime.storage.set_aside import log_of
from vsync.store.blocks import key_of, place_of

LOCK_S = 2.0  #: how long a start waits for the previous process to release the file
#: Rows in one statement. Each statement gives up the GIL, and a busy node returns it only after milliseconds.
AT_ONCE = 400

_SETUP = """
PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
PRAGMA journal_size_limit = 4194304; PRAGMA secure_delete = OFF;
CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS blocks (key BLOB PRIMARY KEY, value BLOB NOT NULL)
"""
#: Our statements never vary, so these results come from a corrupt schema or a corrupt length.
_CODES_OF_CORRUPTION = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_TOOBIG)
_WRITE_VERSION_AT, _WAL_VERSION = 18, 2  # in the header of a database


class Unusable(Exception):
    """The file is not the one that this node has written last."""


#: SQLite quotes a corrupt schema in its message, which Python then cannot decode.
FAILURES = (OSError, sqlite3.Error, UnicodeDecodeError, Unusable)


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


def statements(table: str, changes: Mapping[bytes, bytes | None]) -> Iterator[tuple[str, Sequence[bytes]]]:
    """Yield the statements for these changes. ``None`` deletes a key."""
    deleted = [key for key, value in changes.items() if value is None]
    replaced = [(key, value) for key, value in changes.items() if value is not None]
    for start in range(0, len(deleted), AT_ONCE):
        keys = deleted[start : start + AT_ONCE]
        yield f"DELETE FROM {table} WHERE key IN ({', '.join('?' * len(keys))})", keys
    for start in range(0, len(replaced), AT_ONCE):
        rows = replaced[start : start + AT_ONCE]
        yield f"REPLACE INTO {table} VALUES {', '.join(['(?, ?)'] * len(rows))}", [*chain.from_iterable(rows)]


def merge_log(db: sqlite3.Connection) -> None:
    """Copy the log into the database, and empty it.

    Linux marks the pages of a failed sync as clean, so they can be read, but may never reach the disk. After a
    power cut, SQLite would drop the log from that gap on, with every write that was confirmed since.
    """
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
