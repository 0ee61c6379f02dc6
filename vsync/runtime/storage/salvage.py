"""Reads what is intact in the file of a store, for a recovery. It changes neither the file nor its log.

The result never counts as a copy: even a file without gaps may lack writes that its node has reported.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sqlite3
import tempfile
from collections.abc import Callable, Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from vsync.errors import StateDirectoryError
from vsync.helpers.files import exists
from vsync.runtime.storage import database
from vsync.runtime.storage.database import FAILURES, FORMAT, HEAD, Head, checksum
from vsync.runtime.storage.set_aside import log_of
from vsync.services.states.catalog import GLOBAL, STATE, Catalog
from vsync.services.states.whole_states import lacking_blocks, without_incomplete
from vsync.store.blocks import key_of, place_of
from vsync.store.saved import SavedStore

_CHUNK = 1 << 16  # bytes. A sector that the disk cannot read costs so many
_PAGE, _PAGE_COUNT_AT = 4096, 28  # bytes of a page, and the place in the header that says how many there are
_Row = tuple[Any, Any, Any]  # key, value and checksum. Corruption can give each any type


class Salvaged(NamedTuple):
    """What ``salvage`` has found."""

    store: str  #: ``facts`` or ``states``
    cluster: str | None  #: ``None`` if the head of the file is corrupt
    node: int | None  #: likewise
    saved: SavedStore
    close: Callable[[], None]  #: Call it when no more blocks are needed.


def salvage(path: Path) -> Salvaged:
    """Read a file that was set aside, or that of a stopped node. Its name must begin with that of its store.

    It reads every block. A file that has a log or is corrupt is copied into the temporary directory.
    Raises ``StateDirectoryError`` if the file cannot be opened or is of a later release, but not for corruption.
    """
    if (store := path.name.partition(".")[0]) not in ("facts", "states"):
        raise StateDirectoryError(f"file {path} is not named like a store: begin its name with facts. or states.")
    found = _salvage(path, store, mends=False)
    if not found.saved.gaps:
        return found
    with contextlib.ExitStack() as failed:
        failed.callback(found.close)
        mended = _salvage(path, store, mends=True)
        failed.pop_all()
    worse, better = sorted((mended, found), key=lambda each: (len(each.saved.rows), not each.saved.gaps))
    worse.close()
    return better


def _salvage(path: Path, store: str, mends: bool) -> Salvaged:
    gaps: list[str] = []
    try:
        db = _open(path, gaps, mends)
    except (OSError, sqlite3.Error) as error:
        remedy = "check its permissions, and that the temporary directory (TMPDIR) has room for it"
        raise StateDirectoryError(f"file {path} cannot be read: {error}; {remedy}") from error
    with contextlib.ExitStack() as failed:
        failed.callback(db.close)
        found = {row[0]: row for row in _scan(db)}
        head = Head.decode(found.pop(HEAD)[1]) if HEAD in found else None
        if head is not None and head.version != FORMAT:
            raise StateDirectoryError(f"file {path} is of a later release: read it with that release")
        rows, row_gaps = _verified(found.values(), head)
        gaps += row_gaps
        read_block = partial(_read_block, db)
        if store == "states":
            if row_gaps:
                rows, lost = without_incomplete(rows, read_block)
                lost |= {_name(key) for key in found.keys() - rows.keys() if _is_of_state(key)}
                gaps += _listed("these states are left out, because their rows are incomplete", lost)
                gaps += [] if GLOBAL in rows else ["it does not say whether the states were in doubt"]
            catalog = Catalog(rows)
            rows = catalog.rows
            gaps += _listed("these states have a corrupt block", lacking_blocks(catalog, read_block))
        failed.pop_all()
    if head is None:
        return Salvaged(store, None, None, SavedStore(None, rows, read_block, "; ".join(gaps)), db.close)
    return Salvaged(
        store, head.cluster, head.node, SavedStore(head.stamp, rows, read_block, "; ".join(gaps)), db.close
    )


def _verified(found: Collection[_Row], head: Head | None) -> tuple[dict[bytes, bytes], list[str]]:
    """Return the rows that are intact, and why others may be missing."""
    sums = {key: checksum(key, value) for key, value, _ in found if type(key) is bytes and type(value) is bytes}
    if head is not None and head.total == sum(sums.values()):
        return {key: value for key, value, _ in found if key in sums}, []
    rows = {key: value for key, value, stored in found if key in sums and stored == sums[key]}
    gaps = [
        "some rows are corrupt, missing or outdated" if head else "its head is corrupt, so any row may be missing"
    ]
    if unchecked := sum(stored is None for _, _, stored in found):
        gaps.append(
            f"rows that are left out, because release 0.7.0 has written them without a checksum: {unchecked}"
        )
    return rows, gaps


def _is_of_state(key: object) -> bool:
    return type(key) is bytes and key[:1] == STATE


def _name(key: bytes) -> str:
    return key[1:].decode(errors="replace")


def _listed(text: str, names: Collection[str]) -> list[str]:
    return [f"{text}: {', '.join(map(repr, sorted(names)))}"] if names else []


# -- SQLite ----------------------------------------------------------------------------------------------------


def _open(path: Path, gaps: list[str], mends: bool) -> sqlite3.Connection:
    """SQLite reads a log only if it may also merge and delete it, or create a third file. So it gets copies.

    It refuses a whole file for one wrong bit in the first page, which has the header and the schema. ``mends``
    replaces that page by the one of an empty store, whose tables begin on the same pages.
    """
    has_log = exists(log := log_of(path)) and log.stat().st_size > 0
    with path.open("rb"):  # SQLite does not say why it cannot open a file
        if not has_log and not mends:
            return _connect(f"{path.absolute().as_uri()}?immutable=1")
    with tempfile.TemporaryDirectory(prefix="vsync-") as directory:  # the open files outlast it
        copy = Path(directory, "copy")
        if _copy(path, copy) + (has_log and _copy(log, log_of(copy))):
            gaps.append("the disk cannot read parts of it")
        if mends:
            with copy.open("r+b") as file:
                file.write(_first_page(Path(directory, "empty")))
        return _connect(copy.as_uri())


def _first_page(empty: Path) -> bytes:
    """Without a number of pages, SQLite goes by the size of the file."""
    with contextlib.closing(database.connect(empty)) as db:
        database.add_checksums(db)
    page = empty.read_bytes()[:_PAGE]
    return page[:_PAGE_COUNT_AT] + bytes(4) + page[_PAGE_COUNT_AT + 4 :]


def _connect(uri: str) -> sqlite3.Connection:
    db = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
    db.text_factory = bytes
    with contextlib.suppress(*FAILURES):  # the queries then find nothing
        # With a writable schema, SQLite tolerates a truncated file, and corrupt descriptions of other tables.
        db.executescript("PRAGMA writable_schema = ON; PRAGMA locking_mode = EXCLUSIVE; PRAGMA schema_version")
    return db


def _copy(source: Path, target: Path) -> int:
    """Return how many chunks are unreadable. They become zeros."""
    failures = 0
    with source.open("rb", buffering=0) as reader, target.open("wb") as writer:
        for offset in range(0, os.fstat(reader.fileno()).st_size, _CHUNK):
            try:
                data = os.pread(reader.fileno(), _CHUNK, offset)
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                data, failures = bytes(_CHUNK), failures + 1
            writer.write(data)
    return failures


def _scan(db: sqlite3.Connection) -> Iterator[_Row]:
    """Yield the rows that SQLite can reach, some of them twice.

    A corrupt page aborts a query. The search then starts from other keys, one row at a time.
    """
    try:
        query = database.rows_query(db)
    except FAILURES:
        return
    with contextlib.suppress(*FAILURES):
        yield from db.execute(query)
        return
    unread = [(b"", b"\xff")]  # ranges of keys, without their upper ends. Each key begins with text
    while unread:
        low, high = unread.pop()
        for bound in _keys_between(low, high):
            below, above = list(_down(db, query, low, bound)), list(_up(db, query, bound, high))
            if below or above:
                yield from below + above
                unread += [
                    (low, below[-1][0] if below else bound),
                    (above[-1][0] + b"\0" if above else bound, high),
                ]
                break


def _keys_between(low: bytes, high: bytes) -> Iterator[bytes]:
    """Yield both ends, and keys that share a prefix with one of them, as the keys of a store do."""
    yield from (low, high)
    for prefix in sorted({end[:length] for end in (low, high) for length in range(len(end))}):
        yield from (key for byte in range(256) if low < (key := prefix + bytes([byte])) < high)


def _down(db: sqlite3.Connection, query: str, low: bytes, key: bytes) -> Iterator[_Row]:
    while (row := _first(db, f"{query} WHERE key < ? ORDER BY key DESC", key)) and low <= row[0] < key:
        yield row
        key = row[0]


def _up(db: sqlite3.Connection, query: str, key: bytes, high: bytes) -> Iterator[_Row]:
    while (row := _first(db, f"{query} WHERE key >= ? ORDER BY key", key)) and key <= row[0] < high:
        yield row
        key = row[0] + b"\0"


def _first(db: sqlite3.Connection, query: str, key: bytes) -> tuple[Any, ...] | None:
    """Return the first result, if there is one that begins with bytes."""
    with contextlib.suppress(*FAILURES):
        row: tuple[Any, ...] | None = db.execute(f"{query} LIMIT 1", (key,)).fetchone()
        return row if row and type(row[0]) is bytes else None
    return None


def _read_block(db: sqlite3.Connection, key: bytes) -> bytes | None:
    if (data := database.intact_block(db, key)) is not None:
        return data
    row = _first(db, "SELECT value FROM blocks NOT INDEXED WHERE key = ?", key)  # the index may be corrupt
    return row[0] if row and key_of(place_of(key), row[0]) == key else None
