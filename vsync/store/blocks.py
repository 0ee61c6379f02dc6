"""The bulk data of a store, which stays on the disk. Rows name the blocks, and a copy includes all that it names.

A block never changes, and its key has its origin, size and checksum. So any member can supply it, and a node can
write it long before the rows that name it. A copy is thus replaced without ever being incomplete.

Invariants: a block that the service needs is ``missing``, or ``unwritten``, or has been handed to the disk. Rows
that name a missing block are not written. A ``damaged`` one was handed to the disk, but cannot be read there.
It is also ``absent``. No call takes a step for each block that has not changed, because there may be a million.
"""

from __future__ import annotations

import struct
import zlib
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import chain

CACHE_BYTES = 8 << 20  #: Readers usually want the newest blocks, also while the disk hangs.
RESERVE_BYTES = 64 << 20  #: of the disk that blocks leave free, for the files that locks need
LAST_BYTES = 2 << 20  #: of the reserve that not even removals may use
PLENTY = 256 << 20  #: A disk does not report more room than this.

_KEY = struct.Struct("!QQQII")
KEY_BYTES = _KEY.size


def key_of(place: tuple[int, int, int], data: bytes) -> bytes:
    """Return the key of the block that was made at this position of this view."""
    return _KEY.pack(*place, len(data), zlib.crc32(data))


def place_of(key: bytes) -> tuple[int, int, int]:
    """Return where a block was made."""
    seq, rep, position, _, _ = _KEY.unpack(key)
    return seq, rep, position


def size_of(key: bytes) -> int:
    """Return the bytes of a block."""
    size: int = _KEY.unpack(key)[3]
    return size


@dataclass(slots=True)
class ReadBlock:
    """Read a block in the background, after the writes so far. ``Core.block_read`` follows."""

    store: str
    key: bytes


class Blocks:
    """``read`` asks the disk for a block. Without it there is no disk, and all blocks stay in memory.

    ``is_stored`` says whether the rows of the last write name a block. At first the service needs none.
    """

    def __init__(
        self, on_disk: Collection[bytes], read: Callable[[bytes], None] | None, is_stored: Callable[[bytes], bool]
    ) -> None:
        self.missing: OrderedDict[bytes, None] = OrderedDict()
        self.damaged: OrderedDict[bytes, None] = OrderedDict()
        #: The rows on the disk name these, and the disk lacks them, although they may have been fetched by now.
        self.absent: set[bytes] = set()
        #: Programs wait for these, and the disk cannot supply them. They are fetched first, and only cached.
        #: The values say since when.
        self.wanted: OrderedDict[bytes, int] = OrderedDict()
        self.unwritten: dict[bytes, bytes] = {}
        self.unwritten_bytes = 0
        self.room = PLENTY  #: bytes beyond the reserve, as last measured. It can be negative
        self._read, self._is_stored = read, is_stored
        self._is_stalled = False  # a read is overdue
        self._on_disk = set(on_disk)
        # On the disk, but the service does not need them. The rows on the disk still name the superseded ones.
        self._unneeded: dict[bytes, None] = dict.fromkeys(on_disk)
        self._superseded: dict[bytes, None] = {}
        self._writing: dict[bytes, bytes] = {}
        self._mended: set[bytes] = set()  # no longer absent after the write that is under way
        self._cache: OrderedDict[bytes, bytes] = OrderedDict()
        self._cached_bytes = 0
        #: These were ``wanted``, and stay until a program asks again. The cache could drop them each time before.
        self._uncollected: dict[bytes, tuple[int, bytes]] = {}  # each with the time since which it was wanted
        self._readers: dict[bytes, list[Callable[[bytes | None], None]]] = {}

    # -- what the service needs

    def need(self, key: bytes) -> None:
        """The service needs a block, and does not have its data."""
        self._unneeded.pop(key, None)
        self._superseded.pop(key, None)
        if key not in self.unwritten and not self._is_readable(key):
            self._on_disk.discard(key)
            self.damaged.pop(key, None)
            self.missing[key] = None

    def are_stored(self) -> None:
        """The service has the rows of the disk, so a block that it lacks was lost there."""
        self.damaged.update(self.missing)
        self.absent.update(self.missing)
        self.missing.clear()

    def lost(self) -> list[bytes]:
        """Return the blocks that would be ``damaged`` if the service had the rows of the disk."""
        absent = (key for key in self.absent if key not in self.unwritten and not self._is_readable(key))
        return list(filter(self._is_stored, absent))

    def _is_readable(self, key: bytes) -> bool:
        """A corrupt block stays ``absent``, but not ``damaged``, while the service has other rows."""
        return key in self._on_disk and (key not in self.absent or key in self._writing)

    def add(self, key: bytes, data: bytes) -> None:
        """Take a new block, or one that was missing or damaged."""
        self.missing.pop(key, None)
        self.damaged.pop(key, None)
        self.unwritten[key] = data
        self.unwritten_bytes += len(data)

    def remove(self, *keys: bytes) -> None:
        """The service no longer needs these blocks. They may be all those of a large state."""
        for pending in self.wanted, self._uncollected, self.missing, self.damaged:
            for key in pending.keys() & keys if pending else ():
                del pending[key]
        for key in self.unwritten.keys() & keys:
            self._take_unwritten(key)
        for key in filter(self._on_disk.__contains__, keys):
            (self._superseded if self._is_stored(key) else self._unneeded)[key] = None

    def lacks(self, key: bytes) -> bool:
        """True if the block has to come from another member."""
        return key in self.missing or key in self.damaged

    def drop(self, keys: Iterable[bytes]) -> None:
        """Free the memory of unwritten blocks. They are fetched when the disk works again."""
        for key in keys:
            self._take_unwritten(key)
            self.missing[key] = None

    def _take_unwritten(self, key: bytes) -> None:
        self.unwritten_bytes -= len(self.unwritten.pop(key))

    # -- the disk

    def take_changes(
        self, is_named: Callable[[bytes], bool] | None, only_removals: bool = False
    ) -> dict[bytes, bytes | None] | None:
        """Return what a write must do to the blocks, or ``None`` if the disk has no room for that.

        ``is_named`` says whether the rows of that write name a block; it is ``None`` for a write without rows.
        ``only_removals``: the members admit nothing else, so the blocks may use the reserve. A node that catches up
        may not, because it would use all of it.
        """
        if not (self.unwritten or self._unneeded or self._superseded or self.absent):
            return {}
        unneeded = self._unneeded | self._superseded if is_named else self._unneeded
        if not self._has_room(only_removals and not self.missing, unneeded):
            return None
        is_stored = is_named or self._is_stored
        self._mended = {key for key in self.absent if key in self.unwritten or not is_stored(key)}
        self._unneeded, self._superseded = {}, {} if is_named else self._superseded
        self._on_disk.difference_update(unneeded)
        self._on_disk.update(self.unwritten)
        for key in self._cache.keys() & unneeded.keys():
            self._cached_bytes -= len(self._cache.pop(key))
        self._writing, self.unwritten, self.unwritten_bytes = self.unwritten, {}, 0
        return {**unneeded, **self._writing}

    @property
    def is_behind(self) -> bool:
        """True if even the reserve does not let this disk confirm a removal, because earlier blocks come first."""
        return bool(self.missing) or not self._has_room(True, chain(self._unneeded, self._superseded))

    def _has_room(self, uses_reserve: bool, unneeded: Iterable[bytes]) -> bool:
        room = self.room
        if uses_reserve:  # a write takes its size twice: in SQLite's log, and in the database
            room = max(room, (room + RESERVE_BYTES - LAST_BYTES) // 2)
        excess = self.unwritten_bytes - max(room, 0)
        return excess <= 0 or excess <= sum(map(size_of, unneeded))

    def written(self) -> None:
        """The last write has finished."""
        if not self._writing and not self._mended:
            return
        writing, self._writing = self._writing, {}
        self.absent -= self._mended.difference(self.damaged)  # later rows will name these
        self._mended.clear()
        for key, data in writing.items():
            self._remember(key, data)

    def lose(self, keys: Iterable[bytes]) -> None:
        """The disk no longer has these blocks, except for those that the write in progress brings."""
        lost = sorted(self._on_disk.intersection(keys) - self._writing.keys())
        self.damaged.update(dict.fromkeys(key for key in lost if self._is_needed_on_disk(key)))
        self.absent.update(self.damaged, filter(self._is_stored, lost))
        self._on_disk.difference_update(lost)
        for key in lost:
            self._unneeded.pop(key, None)
            self._superseded.pop(key, None)

    def get(self, key: bytes, done: Callable[[bytes | None], None]) -> None:
        """Call ``done`` with a block, now or later, or with ``None`` if this node does not have it."""
        if key in self._uncollected:
            done(self._uncollected.pop(key)[1])
            return
        for place in self.unwritten, self._writing, self._cache:
            if key in place:
                done(place[key])
                return
        if key not in self._on_disk or self._read is None or self._is_stalled:
            done(None)
        elif key in self._readers:
            self._readers[key].append(done)
        else:
            self._readers[key] = [done]
            self._read(key)

    def forget_uncollected(self, before: int) -> None:
        """Free the blocks that were wanted before this time. Their programs have died, or will want them again."""
        self._uncollected = {key: each for key, each in self._uncollected.items() if each[0] >= before}

    def is_being_read(self, key: bytes) -> bool:
        """True if ``get`` waits for the disk."""
        return key in self._readers

    def stop_waiting(self) -> None:
        """The reads are overdue. Until the disk answers one, ``get`` finds only what is in memory."""
        self._is_stalled = bool(self._readers)
        waiting, self._readers = self._readers, {key: [] for key in self._readers}
        for done in (done for readers in waiting.values() for done in readers):
            done(None)

    def was_fetched(self, key: bytes, data: bytes, may_store: bool) -> None:
        """Another member has sent a block."""
        if key in self.wanted:
            self._remember(key, data)
        if may_store and self.lacks(key):
            self.add(key, data)

    def was_read(self, key: bytes, data: bytes | None) -> None:
        """The disk has answered."""
        self._is_stalled = False
        if data is not None and key_of(place_of(key), data) == key:
            self.damaged.pop(key, None)
            self.absent.discard(key)
            self._remember(key, data)
        else:
            data = None
            if self._is_needed_on_disk(key):
                self.damaged[key] = None
                self.absent.add(key)
            elif key in self._superseded and key not in self._writing:
                self.absent.add(key)
        for done in self._readers.pop(key, ()):
            done(data)

    def _is_needed_on_disk(self, key: bytes) -> bool:
        is_elsewhere = key in self.unwritten or key in self._writing or key in self.missing
        return key in self._on_disk and not (key in self._unneeded or key in self._superseded or is_elsewhere)

    def _remember(self, key: bytes, data: bytes) -> None:
        if (since := self.wanted.pop(key, None)) is not None:
            self._uncollected[key] = since, data
        self._cached_bytes += len(data) - len(self._cache.pop(key, b""))
        self._cache[key] = data
        while self._cached_bytes > CACHE_BYTES and len(self._cache) > 1 and self._read is not None:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1])
