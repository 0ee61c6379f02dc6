"""A lock table that a node has saved at a graceful stop, and the rule for when it continues (M19).

The content of the file is a header, a table snapshot (``dlm.table.snapshot``), and perhaps the node's goodbye. Most
starts join a running cluster and discard the file, so the snapshot is decoded only after a view has chosen it.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgpack

from dlm.table.copies.provisional import newest_table_view
from dlm.table.messages import TAG
from dlm.table.snapshot import Damage, StateCopy, StateReader
from dlm.table.table import Table
from vsync.helpers.shapes import COUNT, PAIR, unpacked
from vsync.quorum.policy import eligible
from vsync.types.views import NO_RING, RingId, View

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


# -- saved goodbyes --------------------------------------------------------------------------------------------
# Which failures a view withdraws, because their nodes had stopped gracefully without a quorum (M20). Pure.
#
# Such a node saves its goodbye with its table, and reports it in the commit token after the next start. A node has
# one membership in a view, so the last view of that table identifies the membership that the goodbye has ended.
#
# An application that has begun a recovery relies on the names being blocked. A goodbye therefore counts only while
# no node can have reported the failure as ready for recovery: in the view that creates the failure, or during the
# *wait* that follows a restored table. Whether a view has a wait follows from its entries, and never changes. A
# wait continues only if every member with the table reports it, so it cannot return after a view without it.

GOODBYE_ASIDE = 0x1600 | TAG  #: In the commit token: a ``GoodbyeReport``.


class Wait(NamedTuple):
    """The failures of a restored table for which a goodbye may still come."""

    ring: RingId  #: the last view of the saved table
    position: int  #: of the view that restored it, and so of these failures
    returned: tuple[int, ...]  #: the nodes that have been in a view since, and so have nothing more to say
    rest: int  #: µs until the members should end the wait. Safety does not depend on it


class GoodbyeReport(NamedTuple):
    """What one member reports."""

    goodbye: RingId = NO_RING  #: the view in which its previous process has stopped gracefully
    wait: Wait | None = None  #: of its last primary view

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb((self.goodbye, [] if self.wait is None else [self.wait]))
        return packed

    @classmethod
    def decode(cls, data: bytes) -> GoodbyeReport:
        """Reverse ``encode``. Nonsense means that the member reports nothing."""
        try:
            goodbye, waits = unpacked(data, (PAIR, [(PAIR, COUNT, [COUNT], COUNT)]))
        except ValueError:
            return cls()
        return cls(RingId(*goodbye), next((Wait(RingId(*ring), *rest) for ring, *rest in waits), None))


def reported_wait(view: View, continuing: Iterable[int]) -> Wait | None:
    """Return the wait of the table that these members bring into the view."""
    reports = _reports(view)
    waits = [reports.get(node, GoodbyeReport()).wait for node in continuing]
    if not waits or waits[0] is None or any(each is None or each[:3] != waits[0][:3] for each in waits):
        return None
    return waits[0]._replace(rest=min(each.rest for each in waits if each is not None))


def goodbyes_in(view: View, continuing: Iterable[int], ring: RingId, position: int) -> dict[int, int]:
    """Return, by node, the position of the failures that its goodbye withdraws.

    The table comes from the view ``ring``, and enters this view at ``position``.
    """
    wait, found = reported_wait(view, continuing), {}
    for node, report in _reports(view).items():
        if report.goodbye == ring != NO_RING:
            found[node] = position
        elif wait is not None and report.goodbye == wait.ring and node not in wait.returned:
            found[node] = wait.position
    return found


def _reports(view: View) -> dict[int, GoodbyeReport]:
    """The view of a lock recording has no reports."""
    entries = sorted(view.entries.items())
    return {node: GoodbyeReport.decode(entry.announcements.get(GOODBYE_ASIDE, b"")) for node, entry in entries}
