"""This node's catalog, and how it reaches the disk.

The catalog in memory follows the messages. The disk gets it, with its stamp, only while no block is missing.
Otherwise it gets blocks alone, and keeps its previous rows and every block that they name. So the disk always has
a complete copy of some position, and a node that catches up never counts for a change that it could not supply.

The catalog is a *draft* while it takes the rows of another member, and after a view has ended while it lacked
blocks. A draft is of no position. It only saves work in the next transfer, and the node's copy is that of the disk.

Invariant: a draft has the ``stamp`` of the disk, so its rows are never written.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from vsync.services.states.catalog import BLOCK, KINDS, Catalog, in_order
from vsync.store.blocks import Blocks, place_of
from vsync.store.copies import Stamp
from vsync.store.lineage import Lineage
from vsync.store.store import Store
from vsync.types.views import RingId

UNWRITTEN_BYTES = 32 << 20  #: A node whose disk falls further behind drops blocks, and fetches them later.


class OwnCopy:
    """``store`` is attached. Rows that are not the catalog's belong to this node alone."""

    def __init__(self, store: Store, read: Callable[[bytes], None]) -> None:
        self._store = store
        self._handed = dict(store.rows)  # as of the last write, finished or not
        self._unwritten: dict[bytes, bytes | None] = {}  # the catalog's rows that differ from those
        self._own: dict[bytes, bytes | None] = {}  # unwritten changes of the other rows
        self._shed_at: Stamp | None = None
        self._is_draft = False
        self.catalog, self.stamp = Catalog(self._handed), store.stamp
        self.blocks = Blocks(store.blocks_found, read if store.has_disk else None, self._is_stored)
        for key in self.catalog.block_keys():
            self.blocks.need(key)
        self._has_rows_of_disk()
        self._handed_lineage = self.lineage

    def _is_stored(self, block: bytes) -> bool:
        return BLOCK + block in self._handed

    def _has_rows_of_disk(self) -> None:
        self.blocks.are_stored()
        if self.catalog.limits and not self.catalog.limits.belongs_to(self.stamp):
            self.catalog.store_limits(None)

    # -- the copy that has ``stamp``

    @property
    def lineage(self) -> Lineage:
        """That of the copy."""
        return (
            self._handed_lineage
            if self._is_draft
            else Lineage(self.catalog.whole_since, self.catalog.is_recovered())
        )

    def newest_damage(self) -> Stamp | None:
        """Return where the newest block was made that the copy has lost."""
        place = max(map(place_of, self.blocks.lost() if self._is_draft else self.blocks.damaged), default=None)
        return place and Stamp(RingId(*place[:2]), place[2])

    def copied_rows(self) -> dict[bytes, bytes]:
        """Return the rows of the copy."""
        if self._is_draft:
            return {key: row for key, row in self._handed.items() if key[:1] in KINDS}
        return dict(self.rows())

    # -- rows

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
            self._note(key, rows.get(key))
        return rows

    def _note(self, key: bytes, row: bytes | None) -> None:
        if row == self._handed.get(key):
            self._unwritten.pop(key, None)
        else:
            self._unwritten[key] = row

    def advance(self, stamp: Stamp) -> None:
        """The catalog has reached this position."""
        assert not self._is_draft
        catalog, self.stamp = self.catalog, stamp
        if catalog.added or catalog.removed:
            for key, data in catalog.added.items():
                self.blocks.add(key, data)
            self.blocks.remove(*catalog.removed)
            catalog.added, catalog.removed = {}, []

    # -- drafts

    def take_row(self, key: bytes, row: bytes | None) -> None:
        """Change a row, in the order of ``Changes``. ``rows`` must have been called since the last message.

        Raises ``ValueError`` if the row makes no sense.
        """
        self._is_draft, self.stamp = True, self._store.stamp
        self.catalog.take_row(key, row)
        self._note(key, row)
        if key[:1] == BLOCK:
            (self.blocks.remove if row is None else self.blocks.need)(key[1:])

    def has_reached(self, stamp: Stamp) -> None:
        """The catalog has all rows of another member."""
        self._is_draft, self.stamp = False, stamp
        for key in list(self.blocks.damaged):
            self.blocks.need(key)

    def leave_view(self) -> None:
        """Only a complete copy may be announced."""
        if self.blocks.missing:
            self._is_draft, self.stamp = True, self._store.stamp

    def drop_draft(self) -> None:
        """Continue with the copy. The blocks that have been fetched stay on the disk until its next write."""
        if self._is_draft:
            self.rows()
            for key, row in in_order({key: self._handed.get(key) for key in self._unwritten}):
                self.take_row(key, row)
            self._is_draft = False
            self._has_rows_of_disk()

    # -- the disk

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
        changes = blocks.take_changes(
            (lambda key: BLOCK + key in rows) if with_rows else None, bool(store.trouble())
        )
        if changes is None:
            if not self._own:
                return
            changes, with_rows = {}, False
        changed, self._own = self._own, {}
        if with_rows:
            self._unwritten.update(changed)
            changed, self._unwritten, self._handed_lineage = self._unwritten, {}, self.lineage
        handed.update(changed)  # type: ignore[arg-type]  # after a long absence, a loop in Python would take too long
        for key in [key for key, row in changed.items() if row is None]:
            del handed[key]
        store.write(self.stamp if with_rows else store.stamp, handed, changed, changes)
