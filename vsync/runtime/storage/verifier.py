"""Reads the file of a store again, slowly, so that corruption is found while other copies still exist.

A *pass* covers the rows and blocks that existed at its beginning. Each step is small, because writes wait for it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Mapping

from vsync.runtime.storage.database import AT_ONCE, Unusable, intact_block
from vsync.store.blocks import size_of

PASS_S = 3600.0  #: at least, from the beginning of one pass to that of the next
STEP_BYTES = 1 << 20  #: of blocks


class Verifier:
    """Only the thread of the store uses it."""

    def __init__(self) -> None:
        self._rows: list[bytes] = []  # the keys that this pass has yet to read
        self._blocks: list[bytes] = []
        self._reported: set[bytes] = set()  # blocks that could not be read
        self._next_pass_at = 0.0

    def step(
        self, db: sqlite3.Connection, rows: Mapping[bytes, bytes], blocks: Collection[bytes], now: float
    ) -> dict[bytes, bytes | None]:
        """Compare a portion with what the file should have. If that fails for rows, raise, and repeat it next time.

        Return ``None`` for each corrupt block, and the data of each that has become readable again.
        """
        if not self._rows and not self._blocks and now >= self._next_pass_at:
            self._rows, self._blocks, self._next_pass_at = list(rows), list(blocks), now + PASS_S
            self._reported.intersection_update(blocks)
            db.execute("PRAGMA shrink_memory")  # else SQLite would answer from its cache
        self._verify_rows(db, rows)
        return self._verify_blocks(db, blocks)

    def _verify_rows(self, db: sqlite3.Connection, rows: Mapping[bytes, bytes]) -> None:
        if keys := self._rows[-AT_ONCE:]:
            places = ", ".join("?" * len(keys))
            found = db.execute(f"SELECT key, value FROM checked_rows WHERE key IN ({places})", keys)
            if dict(found.fetchall()) != {key: rows[key] for key in keys if key in rows}:
                raise Unusable("a row is corrupt")
            del self._rows[-AT_ONCE:]

    def _verify_blocks(self, db: sqlite3.Connection, blocks: Collection[bytes]) -> dict[bytes, bytes | None]:
        news: dict[bytes, bytes | None] = {}
        size = 0
        while self._blocks and size < STEP_BYTES:
            if (key := self._blocks.pop()) not in blocks:
                continue
            size += size_of(key)
            if (data := intact_block(db, key)) is None:
                self._reported.add(key)
                news[key] = None
            elif key in self._reported:
                self._reported.remove(key)
                news[key] = data
        return news
