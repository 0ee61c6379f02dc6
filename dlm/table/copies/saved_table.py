"""A lock table that a node has saved at a graceful stop, and the rule for when it continues (M19).

The content of the file is a header, a table snapshot (``dlm.table.snapshot``), and perhaps the node's goodbye. Most
starts join a running cluster and discard the file, so the snapshot is decoded only after a view has chosen it.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from typing import NamedTuple

import msgpack

from dlm.table.copies.provisional import newest_table_view
from dlm.table.messages import TAG
from dlm.table.snapshot import Damage, StateCopy, StateReader
from dlm.table.table import Table
from vsync.helpers.shapes import COUNT, PAIR, unpacked
from vsync.quorum.policy import eligible
from vsync.types.views import RingId, View

#: In the commit token: this member knows saved tables and the message STOP. It is empty or has a ``SavedSummary``.
SAVED_ASIDE = 0xE00 | TAG
FORMAT = 1  #: of the header. It must rise with the format of the snapshot, which is not checked before it is used.

_HEADER = struct.Struct(">HQQQQ")  # format, ring number, ring representative, position, rest of the wait
_READ_BYTES = 1 << 16
#: A snapshot ends with a hash, so no lock name or value can imitate this.
_GOODBYE = b"\xc4\xffgoodbye\n"


class SavedSummary(NamedTuple):
    """What a member reports about its saved table."""

    ring: RingId  #: the last primary view of the table
    applied: int  #: its position
    digest: bytes  #: of the snapshot
    empty_wait: int  #: µs that grants still had to wait because the table had started empty (M9)

    @property
    def identity(self) -> tuple[RingId, int, bytes]:
        """Equal for equal tables, and greater for a longer copy of the same view."""
        return self.ring, self.applied, self.digest

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb(self)
        return packed


class SavedTable:
    """The content of a file. Raises ``ValueError`` if this release cannot read it."""

    def __init__(self, content: bytes) -> None:
        if len(content) < _HEADER.size:
            raise ValueError("is corrupt or truncated")
        version, seq, rep, applied, empty_wait = _HEADER.unpack_from(content)
        if version != FORMAT:
            raise ValueError(f"has table format {version}, but this release reads format {FORMAT}")
        self.content = content
        self.has_goodbye = content.endswith(_GOODBYE)  #: the node has stopped as it would have with a quorum (M20)
        self._end = len(content) - len(_GOODBYE) * self.has_goodbye  # of the snapshot
        digest = hashlib.blake2b(memoryview(content)[_HEADER.size : self._end], digest_size=8).digest()
        self.summary = SavedSummary(RingId(seq, rep), applied, digest, empty_wait)

    def load(self, table: Table) -> Iterator[int]:
        """A job: fill a new table. The file's checksum was right, so ``Damage`` from here means a bug."""
        reader = StateReader(table, table.now)
        for start in range(_HEADER.size, self._end, _READ_BYTES):
            reader.put(self.content[start : min(start + _READ_BYTES, self._end)])
            yield from reader.read()
        if not reader.whole or (table.ring, table.applied) != (self.summary.ring, self.summary.applied):
            raise Damage("the saved table does not match its header")


def table_pieces(table: Table, empty_wait: int, has_goodbye: bool = False) -> Iterator[bytes]:
    """Yield the content of a file for this table."""
    yield _HEADER.pack(FORMAT, *table.ring, table.applied, empty_wait)
    yield from StateCopy(table, with_watermarks=True).pieces()
    if has_goodbye:
        yield _GOODBYE


def saved_summaries(view: View) -> dict[int, SavedSummary]:
    """Return what the members that have a saved table report."""
    found = {}
    for node, entry in sorted(view.entries.items()):
        try:
            ring, *rest = unpacked(entry.announcements.get(SAVED_ASIDE, b""), (PAIR, COUNT, bytes, COUNT))
        except ValueError:
            continue
        found[node] = SavedSummary(RingId(*ring), *rest)
    return found


def newest_saved(view: View) -> dict[int, SavedSummary]:
    """Return the members that have the longest saved table of the newest primary view that was not provisional.

    Every primary view shares a member with the one before it, so no absent node can have been in a newer one. Any
    copy of that view contains all that was confirmed in it (M17).
    """
    newest = newest_table_view(view)
    voters = {entry.member.node for entry in eligible(view.entries.values())}
    current = {
        node: saved for node, saved in saved_summaries(view).items() if saved.ring == newest and node in voters
    }
    best = max((saved.identity for saved in current.values()), default=None)
    return {node: saved for node, saved in current.items() if saved.identity == best}
