"""The replicated state of a lock table as bytes: all at once, or name by name while the table changes.

A state is a stream of msgpack objects: a *head* with members, lockspaces and counters; a *row* for each name; the
names that failures affect; and an end with the number of objects and a sum of their hashes. The order of rows does
not matter. Private locks are not part of it.

``StateCopy`` writes the state of one position although the table changes: it is a deferred change
(``dlm.table.deferred_changes``) that saves each name before its first change. ``StateReader`` builds a table from
the stream, piece by piece. It encodes again what it has built: if the sums are equal, that is byte for byte what
was sent.

A copy may have *notes*: what its node knows beyond the replicated state. They are extra fields at the end of a row,
and are not part of the sum. The row of a lockspace has its watermark (M23), and whether its creation is confirmed.
The row of a name may have a note of the caller's choice (M25).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgpack

from dlm.table import lockspaces
from dlm.table.deferred_changes import DeferredChange
from dlm.table.failures import Failures, affected_names
from dlm.table.grants.resource import Resource
from dlm.table.members import Membership
from dlm.table.names.directory import DirectoryEntry, Placement
from dlm.table.names.history import RollingChecksum
from dlm.table.names.sharded import ShardedDict
from dlm.table.state import TableState
from dlm.table.turn_budget import ITEM_COST
from vsync.types.views import RingId

MODULUS = 1 << 64

NoteFor = Callable[[Resource], object]  #: returns the note for a name; something false if it has none

_NAME_FIELDS = 8  #: in the row of a name, without a note
_ITEM_BYTES = 48  #: The row of a private name is shorter, unless the name is long. Each lock adds about as much.
_VALUE_BYTES = 512  #: of a value block, which is only copied, for the cost of an item
_IS_CONFIRMED = 9  #: where that note is in the row of a lockspace
_PACK: Callable[[Any], bytes] = msgpack.Packer().pack


class Damage(ValueError):
    """The stream is not a state, or not the one that was written."""


def encode(table: TableState) -> bytes:
    """Return the whole state, equal bytes for equal states. It takes as long as there are names."""
    return b"".join([*_objects(table), _end(*_summed(_objects(table)))])


def digest(table: TableState) -> str:
    """Return a short name of the state."""
    return f"{_summed(_objects(table))[1]:016x}"


def decode(table: TableState, data: bytes, now: int) -> None:
    """Fill a new table, of a node that is master of no name in it. Raise ``Damage`` if that fails."""
    reader = StateReader(table, now)
    reader.feed(data)
    if not reader.whole:
        raise Damage("it is truncated")


def _cost_of(row: bytes, entry: DirectoryEntry | None = None) -> int:
    """Return what it costs to write or to read an object of the stream (``dlm.table.turn_budget``)."""
    if len(row) < _ITEM_BYTES:
        return ITEM_COST
    value = len(entry.resource.value) if entry is not None and entry.resource is not None else 0
    return ITEM_COST * (2 * max((len(row) - value) // _ITEM_BYTES, 1) + len(row) // _VALUE_BYTES)


# -- writing -------------------------------------------------------------------------------------------------


def _objects(table: TableState) -> list[bytes]:
    """Return the stream without its end, with sorted rows, after making all deferred changes."""
    for key, entry in list(table.names.items()):
        table.bring_up_to_date(key, entry)
    rows = sorted(entry.encode(key) for key, entry in table.names.items())
    more = sorted(_PACK(each) for each in affected_names(table.failures.all))
    return [_head(table), *map(_PACK, rows), *more]


def _head(table: TableState, with_watermarks: bool = False) -> bytes:
    members = tuple(table.members[node].encode() for node in sorted(table.members))
    state = tuple(table.ring), table.applied, table.last_fence, members, tuple(table.vacant)
    spaces = table.spaces.encode(with_watermarks)
    if with_watermarks:
        spaces = tuple((*row, row[0] not in table.facts.created) for row in spaces)
    return _PACK((table.snapshot_format, *state, spaces, table.failures.encode(), table.history.rolling.value))


def _with_note(row: bytes, note: bytes | None) -> bytes:
    """Append a packed field to a packed row, whose first byte contains the number of its fields."""
    return row if note is None else bytes([row[0] + 1]) + row[1:] + note


def _end(count: int, total: int) -> bytes:
    return _PACK((count, total))


def _summed(objects: Iterable[bytes]) -> tuple[int, int]:
    count = total = 0
    for each in objects:
        count, total = count + 1, (total + _hash(each)) % MODULUS
    return count, total


def _hash(data: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(data, digest_size=8).digest(), "big")


class StateCopy(DeferredChange):
    """The state at one position, while it is written. Until that is done (``pieces``) or dropped, it saves each
    name before a later change. There can be several copies at a time.
    """

    __slots__ = (
        "_failures", "_keys", "_note_for", "_notes", "_running", "_saved", "_table", "_with_watermarks", "cost",
        "count", "total",
    )  # fmt: skip

    on_demand = True

    def __init__(self, table: TableState, note_for: NoteFor | None = None, with_watermarks: bool = False) -> None:
        super().__init__(table)
        self._note_for, self._with_watermarks = note_for, with_watermarks
        self._notes: ShardedDict[bytes, bytes] = ShardedDict()  #: of some of the saved rows
        self.count = self.total = 0  #: of the objects written
        self.cost = ITEM_COST  #: of the latest piece (``dlm.table.turn_budget``)
        self._table = table
        self._keys = table.keys.walk()
        self._failures = list(table.failures.all)
        self._saved: ShardedDict[bytes, bytes] = ShardedDict()  #: rows of names that somebody has looked at since
        self._running = True
        table.deferred.append(self)

    def apply_to(self, table: TableState, key: bytes, entry: DirectoryEntry) -> bool:
        """Save a name that somebody is about to look at, and perhaps to change."""
        self._saved[key] = _PACK(entry.encode(key))
        if self._note_for is not None and entry.resource is not None and (note := self._note_for(entry.resource)):
            self._notes[key] = _PACK(note)
        return True

    def alter(self, key: bytes, entry: DirectoryEntry) -> bool:
        """Change nothing."""
        return True

    @property
    def digest(self) -> str:
        """What ``digest`` says of the table at this position, once all is written."""
        return f"{self.total:016x}"

    def drop(self) -> None:
        """Stop the copy: nobody needs it any more."""
        self._saved.clear()
        self._notes.clear()
        if self._running:  # afterwards the table may be freed at any time
            self._running = False
            self._table.deferred.remove(self)

    def pieces(self) -> Iterator[bytes]:
        """Yield the stream object by object; empty bytes for a name that was removed. Take the first object before
        anything is applied to the table.
        """
        self._counted(_head(self._table))
        yield _head(self._table, self._with_watermarks)
        for key in self._keys:
            yield self._row(key)
        self.drop()
        # Which names the failures affect follows from this position, but may have been noted later
        # (``dlm.table.deferred_changes``).
        for each in affected_names(self._failures):
            yield self._counted(_PACK(each))
        yield _end(self.count, self.total)

    def _row(self, key: bytes) -> bytes:
        entry = self._table.names.get(key)
        if entry is not None and entry.change_number < self.number:
            self._table.bring_up_to_date(key, entry, self.number)
        saved = self._saved.pop(key, None)
        self.cost = ITEM_COST
        return b"" if saved is None else _with_note(self._counted(saved, entry), self._notes.pop(key, None))

    def _counted(self, data: bytes, entry: DirectoryEntry | None = None) -> bytes:
        self.cost = _cost_of(data, entry)
        self.count += 1
        self.total = (self.total + _hash(data)) % MODULUS
        return data


# -- reading -------------------------------------------------------------------------------------------------


class StateReader:
    """Fills a new table, of a node that is master of no name in it, from the stream as it comes."""

    def __init__(self, table: TableState, now: int, on_note: Callable[[bytes, Any], None] | None = None) -> None:
        self.whole = False
        self._on_note = on_note  #: gets the name and the note, which may be anything
        self._table = table
        self._now = now
        self._count = self._total = 0
        self._unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)

    def feed(self, data: bytes) -> None:
        """Take the next bytes, cut anywhere, and read all complete objects. Raise ``Damage`` if they are wrong."""
        self.put(data)
        for _ in self.read():
            pass

    def put(self, data: bytes) -> None:
        """Take the next bytes, cut anywhere, to be read later."""
        self._unpacker.feed(data)

    def read(self) -> Iterator[int]:
        """Read the complete objects, and yield the cost of each. Raise ``Damage`` if one is wrong."""
        try:
            for each in self._unpacker:
                yield self._take(each)
        except Damage:
            raise
        except Exception as error:
            raise Damage(f"it cannot be read: {error!r}") from error

    def _take(self, row: tuple[Any, ...]) -> int:
        """Add an object to the table, and return the cost."""
        entry = None
        if self.whole:
            raise Damage("it has data after its end")
        if not self._count:
            _put_head(self._table, row, self._now)
            again = _head(self._table)
        elif len(row) == 2:
            self._finish(*row)
            return ITEM_COST
        elif isinstance(row[0], bytes):
            entry = _put(self._table, row)
            again = _PACK(entry.encode(row[0]))
            if len(row) > _NAME_FIELDS and self._on_note is not None:
                self._on_note(row[0], row[_NAME_FIELDS])
        else:
            again = _PACK(self._table.failures.add_affected(row))
        self._count, self._total = self._count + 1, (self._total + _hash(again)) % MODULUS
        return _cost_of(again, entry)

    def _finish(self, count: int, total: int) -> None:
        if (count, total) != (self._count, self._total):
            raise Damage("what was read is not what was written")
        self._table.waits.event_done()
        self.whole = True


def _put_head(table: TableState, row: tuple[Any, ...], now: int) -> None:
    version, ring, applied, last_fence, members, vacant, registry, failures, chain = row
    if version != table.snapshot_format:
        raise Damage(f"it is of format {version}, this release has {table.snapshot_format}")
    table.now = now
    table.ring, table.applied, table.last_fence = RingId(*ring), applied, last_fence
    for member in map(Membership.decode, members):
        table.members[member.node] = member
    table.spaces, table.vacant = lockspaces.Spaces.decode(registry, table.highest_token), dict.fromkeys(vacant)
    table.facts.arrived(applied)
    # Clients must be able to open the confirmed ones, and resume their locks there, even if most disks are full.
    confirmed = {row[0] for row in registry if row[_IS_CONFIRMED:][:1] == (True,)}
    for space in table.spaces:
        table.facts.space_changed(space, applied, is_new=space.name not in confirmed)
    table.failures = Failures.decode(failures, now)
    table.history.began, table.history.rolling = applied, RollingChecksum(chain)


def _put(table: TableState, row: tuple[Any, ...]) -> DirectoryEntry:
    key = row[0]
    entry = DirectoryEntry.decode(row, table.context, table.now)
    entry.change_number = table.change_number
    if key in table.names:
        raise Damage("it has a name twice")
    table.keys.add(key)
    table.names[key] = entry
    table.fit_names()
    table.placements[entry.placement] += 1
    table.mastered += entry.owner == table.me
    table.spaces.count(key, entry.owner, 1)
    if entry.placement is Placement.HANDOVER:
        table.handovers[key] = None
    elif entry.resource is not None:
        table.facts.put_name(entry.resource)
    return entry
