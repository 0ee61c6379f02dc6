"""This node's catalog, and how it reaches the disk.

The catalog in memory follows the messages. The disk gets it, with its stamp, only while no block is missing.
Otherwise it gets blocks alone, and keeps its previous rows and every block that they name. So the disk always has a
complete copy of some position, and a node that catches up never counts for a change that it could not supply.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from vsync.services.states.catalog import BLOCK, Catalog
from vsync.store.blocks import Blocks, place_of
from vsync.store.copies import Stamp
from vsync.store.store import Store

UNWRITTEN_BYTES = 32 << 20  #: A node whose disk falls further behind drops blocks, and fetches them later.


class OwnCopy:
    """``store`` is attached. Rows that are not the catalog's belong to this node alone."""

    def __init__(self, store: Store, read: Callable[[bytes], None]) -> None:
        self._store = store
        self._handed = dict(store.rows)  # as of the last write, finished or not
        self._unwritten: set[bytes] = set()  # keys of the catalog's rows that may differ from those
        self._own: dict[bytes, bytes | None] = {}  # unwritten changes of the other rows
        self._shed_at: Stamp | None = None
        self.blocks = Blocks(store.blocks_found, read if store.has_disk else None)
        self._return_to_disk()

    def _return_to_disk(self) -> None:
        self.catalog, self.stamp = Catalog(self._handed), self._store.stamp
        self._unwritten.clear()
        self.blocks.need(self.catalog.block_keys(), are_stored=True)

    def own_rows(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return the rows of this node alone that the disk had at the start."""
        return {key: row for key, row in self._handed.items() if key.startswith(prefix)}

    def set_own_row(self, key: bytes, row: bytes | None) -> None:
        """Change a row of this node alone with the next write."""
        self._own[key] = row

    def rows(self) -> Mapping[bytes, bytes]:
        """Return the rows of the catalog as of now."""
        rows = self.catalog.rows
        for key in self.catalog.take_changes():
            if key in rows or key in self._handed:
                self._unwritten.add(key)
            else:
                self._unwritten.discard(key)
        return rows

    def replace(self, catalog: Catalog, stamp: Stamp) -> None:
        """Continue with the catalog of another member."""
        self._unwritten.update(self.rows(), catalog.rows)
        self.catalog, self.stamp = catalog, stamp
        self.blocks.need(catalog.block_keys(), are_stored=False)

    def advance(self, stamp: Stamp) -> None:
        """The catalog has reached this position."""
        catalog, self.stamp = self.catalog, stamp
        if catalog.added or catalog.removed:
            for key, data in catalog.added.items():
                self.blocks.add(key, data)
            for key in catalog.removed:
                self.blocks.remove(key)
            catalog.added, catalog.removed = {}, []

    def leave_view(self) -> None:
        """Only a complete copy may be announced. The blocks that have been fetched stay on the disk."""
        if self.blocks.missing:
            self._return_to_disk()

    def shed(self, confirmed: Stamp) -> None:
        """Bound the memory of a node with a slow disk. A quorum has the blocks up to ``confirmed``.

        Only a new change is a reason to, or the node could fetch and drop the same blocks forever.
        """
        if self.blocks.unwritten_bytes > UNWRITTEN_BYTES and confirmed != self._shed_at:
            self._shed_at = confirmed
            limit = *confirmed.view, confirmed.position
            self.blocks.drop([key for key in self.blocks.unwritten if place_of(key) <= limit])
            self.rows()

    def write(self) -> None:
        """Hand the disk what it lacks, if it is free."""
        store, blocks, handed = self._store, self.blocks, self._handed
        if store.is_writing:
            return
        with_rows = not blocks.missing and self.stamp != store.stamp
        if not (with_rows or blocks.unwritten or self._own):
            return
        rows = self.rows()
        stored = rows if with_rows else handed
        changes = blocks.take_changes(lambda key: BLOCK + key in stored)
        if changes is None:
            if not self._own:
                return
            changes, with_rows = {}, False
        changed, self._own = self._own, {}
        if with_rows:
            changed.update((key, rows.get(key)) for key in sorted(self._unwritten))
            self._unwritten.clear()
        changed = {key: row for key, row in changed.items() if row != handed.get(key)}
        for key, row in changed.items():
            if row is None:
                del handed[key]
            else:
                handed[key] = row
        store.write(self.stamp if with_rows else store.stamp, handed, changed, changes)
