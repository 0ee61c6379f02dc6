"""Recorded lock tables: the file, its rows, and how they run again.

The table is a function of the ordered messages, so a snapshot and all messages since are enough to repeat it. The
file has ``MAGIC``, the version as u16, and records: length and CRC-32 of each as u32, then a msgpack list that
begins with one of the words below. A file may end anywhere, because a recorder may be killed.

| record | |
|---|---|
| head | map: node, cluster, position, every (positions between marks), now, publishes |
| table | a piece of the snapshot |
| message | now, node, incarnation, kind, membership's ring, serial, body |
| view | now, view, members, who continues, (node, membership's ring, split, knows the present rules, |
| | ``all_upgraded``, ``all_publish``) of the entries, messages before it, and behind it; under policy ``manual`` |
| | also the node list and the stored voters, which tell who is a guest |
| mark | position, value (``dlm.table.checksum``) |
| end | position, digest of the table, reason |

Locks in private names are not recorded, not even those of the recorded node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any
from zlib import crc32

import msgpack

from dlm.table import constants, snapshot
from dlm.table.bodies import RefillSome
from dlm.table.copies.stored_facts import FACTS_ASIDE
from dlm.table.copies.surviving_state import HeldMessage, StateSummary, primary_view
from dlm.table.effects import Effects
from dlm.table.messages import TAG, Kind, Message
from dlm.table.names.directory import DirectoryEntry
from dlm.table.names.history import Event
from dlm.table.snapshot import Damage
from dlm.table.table import Table
from dlm.table.turn_budget import Start
from vsync.errors import RecordingError
from vsync.helpers.shapes import fits, unpacked
from vsync.quorum.counted_node_list import node_list_of
from vsync.store.copies import Announcement
from vsync.types.node_list import NodeList
from vsync.types.views import NO_RING, Entry, Member, QuorumResult, RingId, View
from vsync.wire.versions import PUBLISHES_HOLDERS, RELEASE_ASIDE

MAGIC = b"dlmrec"
VERSION = 6
LONGEST = 1 << 26  #: bytes of one record

Row = Sequence[Any]


def message_row(origin: Member, message: Message) -> tuple[Any, ...]:
    """Return a message and its sender, as ``message_from`` reads them."""
    return origin.node, origin.incarnation, message.kind, tuple(message.ring), message.serial, message.body


def _message_from(row: Row) -> HeldMessage:
    node, incarnation, kind, ring, serial, body = row
    return Member(node, incarnation), Message(kind, RingId(*ring), serial, body)


def _view_from(ring: Row, members: Iterable[Row], memberships: Iterable[Row]) -> View:
    """Return a view, as far as the lock table looks at it."""
    present = tuple(Member(*member) for member in members)
    incarnation = {member.node: member for member in present}
    entries = {}
    for node, admitted, split, *more in memberships:
        said = {TAG: StateSummary(admitted=RingId(*admitted), split=split).encode()}
        if any(more[1:2]):
            said[FACTS_ASIDE] = Announcement(None, True, True).encode()
        if any(more[2:]):
            said[RELEASE_ASIDE] = PUBLISHES_HOLDERS
        entries[node] = Entry(incarnation[node], NO_RING, 1, said)
    return View(RingId(*ring), present, (), (), QuorumResult(True), False, "recorded", entries, NO_RING)


def word_row(view: View) -> tuple[Any, ...]:
    """Return what the record of a view has more if there is a word."""
    node_list = node_list_of(view.entries)
    if node_list is None or node_list.word is None:
        return ()
    stored = {(tuple(ring), base) for entry in view.entries.values() for ring, base in entry.voter_sets}
    return node_list.packed, sorted(stored)


def _with_word(view: View, packed: bytes, stored: Iterable[Row]) -> View:
    node_list = NodeList.unpack(packed)
    sets = tuple((RingId(*ring), tuple((node, votes) for node, votes in base)) for ring, base in stored)
    entries = {node: replace(entry, node_list=node_list, voter_sets=sets) for node, entry in view.entries.items()}
    return replace(view, entries=entries)


def header() -> bytes:
    """Return the first bytes of every file."""
    return MAGIC + VERSION.to_bytes(2, "big")


def frame(row: Row) -> bytes:
    """Return one record."""
    packed: bytes = msgpack.packb(row)
    return len(packed).to_bytes(4, "big") + crc32(packed).to_bytes(4, "big") + packed


def read(data: bytes, where: str) -> tuple[list[Any], str]:
    """Return the records of a file, and what is wrong with its end (an empty text if nothing is).

    Raise ``RecordingError`` if it is no recording, or if a record before the last one is damaged.
    """
    start = len(MAGIC) + 2
    if not data.startswith(MAGIC):
        raise RecordingError(f"{where}: is not a lock recording")
    version = int.from_bytes(data[len(MAGIC) : start], "big")
    if not OLDEST <= version <= VERSION:
        raise RecordingError(f"{where}: is of format {version}, this release reads {OLDEST} to {VERSION}")
    rows: list[Any] = []
    for begin, packed, code in _frames(data, start):
        if packed is None or crc32(packed) != code:
            if packed is not None and begin + 8 + len(packed) < len(data):
                raise RecordingError(f"{where}: is corrupt at byte {begin}")
            return rows, f"the file ends within a record, at byte {begin} of {len(data)}; that record is ignored"
        try:
            rows.append(unpacked(packed, (str, ...)))
        except ValueError as error:
            raise RecordingError(f"{where}: the record at byte {begin} has an unknown form") from error
    return rows, ""


def _frames(data: bytes, start: int) -> Iterator[tuple[int, bytes | None, int]]:
    """Yield where each record begins, its bytes (``None`` if some are missing), and its checksum."""
    while start < len(data):
        size, code = (int.from_bytes(data[start + at : start + at + 4], "big") for at in (0, 4))
        packed = data[start + 8 : start + 8 + size]
        whole = start + 8 <= len(data) and len(packed) == size <= LONGEST
        yield start, packed if whole else None, code
        if not whole:
            return
        start += 8 + size


class Replay:
    """One recording. ``table`` exists from the beginning; ``problems`` are sentences."""

    def __init__(self, rows: Sequence[Any], where: str) -> None:
        """Raise ``RecordingError`` if the file ends before the table is complete."""
        if not rows or rows[0][0] != "head" or not fits(rows[0], (str, {"node": int, "now": int})):
            raise RecordingError(f"{where}: has no header: nothing was recorded")
        self.head: dict[str, Any] = rows[0][1]
        size = 1
        while size < len(rows) and rows[size][0] == "table" and fits(rows[size], (str, bytes)):
            size += 1
        snapshot = b"".join(row[1] for row in rows[1:size])
        self._rows = rows[size:]
        try:
            self.table = ReplayedTable(snapshot, self.head["now"])
        except Damage as damage:
            text = f"{where}: the initial table is corrupt ({damage}), so nothing can be replayed"
            raise RecordingError(text) from damage
        self.table.history.resize(1 << 20)
        self.table.context.publishes = bool(self.head.get("publishes"))
        self.began = self.table.applied
        self.problems: list[str] = []
        self.marks = 0  #: marks that were compared
        self.ended = ""  #: why the recording ends, if it says so

    def run(self, until: int | None = None, on_event: Callable[[Event], object] | None = None) -> None:
        """Replay the file, up to a position. Stop at the first problem."""
        for row in self._rows:
            if self.problems or (until is not None and self.table.applied >= until and row[0] != "mark"):
                return
            try:
                self._step(row)
            except Exception as error:  # noqa: BLE001 - a row that no node wrote, or the bug that was recorded
                self.problems.append(f"position {self.table.applied}: a record cannot be replayed: {error!r}")
                return
            for each in self.table.history.shared:
                if on_event is not None and each[0][2]:  # an event without a word is hidden
                    on_event(Event(*each))
            self.table.history.shared.clear()
        self._sound()

    def _step(self, row: Sequence[Any]) -> None:
        table = self.table
        match row[0]:
            case "message":
                table.now = row[1]
                table.apply(*_message_from(row[2:]))
            case "view":
                _, table.now, ring, members, continuing, memberships, before, behind, *word = row
                view = _view_from(ring, members, memberships)
                view = _with_word(view, *word) if word else view
                held = list(map(_message_from, before)), list(map(_message_from, behind))
                table.expect_view(memberships)
                primary_view(table, view, frozenset(continuing), *held)
                self._sound()
            case "mark":
                self._compare(row[1], row[2])
            case "end":
                self.ended = row[3]
                if (row[1], row[2]) != (table.applied, table.digest()):
                    self.problems.append(
                        f"position {table.applied}: the table is not that of the node, which was at {row[1]}"
                    )

    def _compare(self, position: int, value: int) -> None:
        found = self.table.marks.get(position)
        if found != value:
            said = "none" if found is None else f"{found:08x}"
            self.problems.append(f"position {position}: the mark is {said}, at the node it was {value:08x}")
        self.marks += 1
        self._sound()

    def _sound(self) -> None:
        try:
            self.table.invariants()
        except AssertionError as error:
            self.problems.append(f"position {self.table.applied}: {error}")
        except Exception as error:  # noqa: BLE001 - the rows may have put anything into the table
            self.problems.append(f"position {self.table.applied}: the table cannot be checked: {error!r}")


# -- old recordings --------------------------------------------------------------------------------------------
# The rules of the table in old lock recordings. Only a replay uses them.
#
# In a view with a node of 0.1.0 (wire version 3), every block of fencing tokens had the size ``FENCE_BLOCK``, and a
# request for another size was ignored. A snapshot from such a view has format 2, and differs in nothing else.

OLDEST = 3  #: of the file. Its views do not say which members know the present rules, as none does
_OLD_FORMAT = 2  #: of a snapshot
_OBSERVER = 0  #: no node has this number, so the table is master of no name and only counts the tokens


class ReplayedTable(Table):
    """A table that follows the rules of each recorded view. Raises ``Damage`` if the snapshot is unreadable."""

    def __init__(self, data: bytes, now: int) -> None:
        super().__init__(_OBSERVER)
        if data[1:2] == bytes([_OLD_FORMAT]):  # the first field of the head
            self.snapshot_format = _OLD_FORMAT
        self._next_format = self.snapshot_format
        snapshot.decode(self, data, now)

    def expect_view(self, memberships: Iterable[Sequence[Any]]) -> None:
        """Take the rules of the next view from its record. Messages before that view follow the previous ones."""
        all_know_rules = all(any(row[3:]) for row in memberships)
        self._next_format = Table.snapshot_format if all_know_rules else _OLD_FORMAT

    def begin_epoch(self, ring: RingId) -> None:
        self.snapshot_format = self._next_format
        super().begin_epoch(ring)

    def apply(self, origin: Member, message: Message, start: Start = sum) -> Effects | None:
        if self._has_old_rules and message.kind == Kind.REFILL_SOME:
            # It takes a position, but no tokens.
            message = message._replace(body=RefillSome(*message.body)._replace(size=0))
        return super().apply(origin, message, start)

    def refill_fences(self, entry: DirectoryEntry, count: int) -> None:
        super().refill_fences(entry, constants.FENCE_BLOCK if self._has_old_rules and count else count)

    def reserve_fences(self, entry: DirectoryEntry) -> None:
        if self._has_old_rules:
            self.last_fence += constants.FENCE_BLOCK
        else:
            super().reserve_fences(entry)

    @property
    def _has_old_rules(self) -> bool:
        return self.snapshot_format == _OLD_FORMAT
