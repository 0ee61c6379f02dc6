"""A catalog in the parts in which members compare and transfer it.

An *excerpt* has all rows about one name. The *index* has the other rows, and the digest of each excerpt. A node
that is behind fetches the index, and then only the excerpts in which its own catalog differs.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterator, Mapping
from itertools import filterfalse
from typing import NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, either, fits, unpacked
from vsync.services.states.catalog import BLOCK, GLOBAL, LIMITS, PAST, SEEN, STATE, Catalog, Changes, block_row

DIGEST_BYTES = 16
BYTES_PER_UNIT = 1024  #: of an excerpt or a message, for ``Backlog``

_OF_NAME, _OF_ALL = (STATE, PAST, SEEN), (GLOBAL, LIMITS)
_ROW = either(None, bytes)
# The long lists are checked as they are used, because one step would take too long for all their items.
_EXCERPT = (_ROW,) * len(_OF_NAME), [(bytes, tuple)]
_INDEX = COUNT, (_ROW,) * len(_OF_ALL), tuple
_LISTED = str, lambda each: type(each) is bytes and len(each) == DIGEST_BYTES, COUNT


class Excerpt(NamedTuple):
    """No later change of the catalog affects it."""

    rows: tuple[bytes | None, ...] = (None,) * len(_OF_NAME)
    blocks: tuple[tuple[bytes, tuple[tuple[int, bytes], ...]], ...] = ()  #: the items of ``State.blocks``, sorted

    @classmethod
    def of(cls, catalog: Catalog, name: str) -> Excerpt:
        """The rows of the catalog must be up to date."""
        state, rows, rest = catalog.states.get(name), catalog.rows, name.encode()
        blocks = [(owner, tuple(each)) for owner, each in state.blocks.items()] if state else []
        return cls((rows.get(STATE + rest), rows.get(PAST + rest), rows.get(SEEN + rest)), tuple(sorted(blocks)))

    @classmethod
    def decode(cls, packed: bytes) -> Excerpt:
        """Reverse ``encode``. Raises ``ValueError``."""
        return cls(*unpacked(packed, _EXCERPT))

    def encode(self) -> bytes:
        """Return bytes that are the same for equal rows."""
        packed: bytes = msgpack.packb(self)
        return packed

    def changes_to(self, other: Excerpt, name: str) -> Changes:
        """Yield what turns these rows into the other ones. Raises ``ValueError`` or ``TypeError`` for garbage."""
        rows = zip(_OF_NAME, self.rows, other.rows, strict=True)
        changed = [(kind + name.encode(), new) for kind, old, new in rows if old != new]
        yield from ((key, row) for key, row in changed if row is not None)
        yield from ((BLOCK + key, None) for _, _, key in self._blocks_beyond(other))
        yield from (
            (BLOCK + key, block_row(name, owner, order)) for owner, order, key in other._blocks_beyond(self)
        )
        yield from ((key, row) for key, row in changed if row is None)

    def _blocks_beyond(self, other: Excerpt) -> Iterator[tuple[bytes, int, bytes]]:
        others = dict(other.blocks)
        for owner, blocks in self.blocks:
            for order, key in filterfalse(set(others.get(owner, ())).__contains__, blocks):
                yield owner, order, key


def digest_of(packed: bytes) -> bytes:
    """Return that of an encoded excerpt. Two copies count as equal by it alone, so a checksum would not do."""
    return hashlib.blake2b(packed, digest_size=DIGEST_BYTES).digest()


def names_in(catalog: Catalog) -> list[str]:
    """Return the names that have rows. They are sorted, so that equal catalogs have the same index."""
    return sorted({*catalog.states, *catalog.pasts, *catalog.seen})


class Index(NamedTuple):
    """Of the catalog at one position."""

    position: int
    rows: tuple[bytes | None, ...]
    excerpts: tuple[tuple[str, bytes, int], ...]  #: the name, the digest and the size of each

    @classmethod
    def decode(cls, packed: bytes) -> Index:
        """Raises ``ValueError``."""
        return cls(*unpacked(packed, _INDEX))

    def listed(self) -> Iterator[tuple[str, bytes, int]]:
        """Yield its ``excerpts``. Raises ``ValueError``."""
        for each in self.excerpts:
            if not fits(each, _LISTED):
                raise ValueError("it has an unknown form")
            yield each

    def changes_from(self, rows: Mapping[bytes, bytes]) -> Changes:
        """Yield those of its rows that differ from these."""
        return ((key, row) for key, row in zip(_OF_ALL, self.rows, strict=True) if row != rows.get(key))


class Frozen:
    """A catalog as of one position, for the members that are behind. Its rows must be up to date."""

    def __init__(self, catalog: Catalog, position: int) -> None:
        self.position = position
        #: Encoded, with its checksum. It is ``None`` until ``make_index`` is done.
        self.index: tuple[bytes, int] | None = None
        self.by_digest: dict[bytes, tuple[bytes, int]] = {}  #: the excerpts, likewise: one may take many requests
        self._rows = tuple(map(catalog.rows.get, _OF_ALL))
        self._excerpts = {name: Excerpt.of(catalog, name) for name in names_in(catalog)}

    def make_index(self) -> Iterator[int]:
        """Yield its units of work."""
        listed = []
        for name in list(self._excerpts):
            packed = self._excerpts.pop(name).encode()
            self.by_digest[digest := digest_of(packed)] = packed, zlib.crc32(packed)
            listed.append((name, digest, len(packed)))
            yield 1 + len(packed) // BYTES_PER_UNIT
        packed = msgpack.packb(Index(self.position, self._rows, tuple(listed)))
        self.index = packed, zlib.crc32(packed)
