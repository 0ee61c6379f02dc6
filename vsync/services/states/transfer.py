"""Brings a node the rows and the blocks that it lacks, in direct frames, so that the ring carries none of it.

The node that lacks something asks for a few parts at a time, so it sets the pace. A member that does not answer
may lack it too, or have a bad disk, so the next request goes to another one.
"""

from __future__ import annotations

import zlib
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from vsync.store.blocks import KEY_BYTES
from vsync.store.store import REPAIR_US
from vsync.wire.store_frames import Fetch, Part, StateFrame

#: In place of a block's key: all rows of the catalog, its index, and the prefix of an excerpt (``excerpts``).
ROWS, INDEX, EXCERPT = b"", b"i", b"e"
AT_ONCE = 1  #: blocks. With more, both nodes work without a pause, and locks wait behind them.
REPEATS = 2  #: of a request to the member that has begun to send the rows or the index
BURST_BYTES, BURST_PARTS = 64 << 10, 16  #: The answer to one request has no more, so the token never waits long.
_PART_HEAD = 100  # bytes

Send = Callable[[tuple[int, ...], StateFrame], None]


def serve(send: Send, node: int, asked: Fetch, whole: bytes, checksum: int, packet_bytes: int) -> None:
    """Answer a request."""
    step = max(min(packet_bytes - _PART_HEAD, BURST_BYTES), _PART_HEAD)
    first = asked.offset if asked.offset < len(whole) else 0  # it has asked for a part of other rows
    end = min(first + step * min(BURST_BYTES // step, BURST_PARTS), len(whole))
    for offset in range(first, end, step):
        send((node,), Part(asked.key, checksum, len(whole), offset, end, whole[offset : offset + step]))


@dataclass(slots=True)
class _Wanted:
    least: int
    due: int = 0
    misses: int = 0
    checksum: int = -1
    data: bytearray = field(default_factory=bytearray)
    ahead: dict[int, bytes] = field(default_factory=dict)  #: parts that have overtaken others


def _needs_another_donor(key: bytes, wanted: _Wanted) -> bool:
    """The catalog of another member is usually of another position, so a lost frame is no reason to begin again."""
    if key in (ROWS, INDEX):
        return not wanted.data or wanted.misses >= REPEATS
    return len(key) == KEY_BYTES


class Fetcher:
    """What one node fetches in one view: the catalog, and then blocks. It asks the ``donors`` in this order."""

    def __init__(self, donors: Iterable[int], send: Send) -> None:
        self._donors, self._send = deque(donors), send
        self.wanted: dict[bytes, _Wanted] = {}

    @property
    def due(self) -> int | None:
        """When ``fire`` is to be called."""
        return min(each.due for each in self.wanted.values()) if self.wanted else None

    def fetch(self, key: bytes, least: int, now: int) -> None:
        """Ask for something. The rows and the index must be of the position ``least``, or of a later one."""
        if self._donors:
            wanted = self.wanted[key] = _Wanted(least)
            self._ask(key, wanted, now)

    def prefer(self, node: int) -> None:
        """Ask this member next."""
        if node in self._donors:
            self._donors.rotate(-self._donors.index(node))

    def fetch_blocks(self, lacking: Iterable[OrderedDict[bytes, Any]], now: int) -> None:
        """Ask for the first of these blocks. One that nobody supplies is moved to the end."""
        lacking = list(lacking)
        for key, wanted in list(self.wanted.items()):
            queue = next((keys for keys in lacking if key in keys), None)
            if queue is None or wanted.misses > 2 * len(self._donors):
                del self.wanted[key]
                if queue is not None:
                    queue.move_to_end(key)
        for keys in lacking:
            for key in keys:
                if len(self.wanted) >= AT_ONCE:
                    return
                if key not in self.wanted:
                    self.fetch(key, 0, now)

    def stop_blocks(self) -> None:
        """The disk takes no more for now."""
        self.wanted.clear()

    def on_part(self, part: Part, now: int) -> bytes | None:
        """Take a part, and return the whole if it was the last one."""
        if (wanted := self.wanted.get(part.key)) is None:
            return None
        if part.checksum != wanted.checksum:  # the first part, or one of newer rows
            wanted.checksum, wanted.data, wanted.ahead = part.checksum, bytearray(), {}
        data, before = wanted.data, len(wanted.data)
        if part.offset >= before and len(wanted.ahead) < 2 * BURST_PARTS:
            wanted.ahead[part.offset] = part.data
        while following := wanted.ahead.pop(len(data), b""):
            data += following
        if len(data) == before:
            return None
        wanted.misses, wanted.due = 0, now + REPAIR_US
        if len(data) >= part.size and zlib.crc32(data) == wanted.checksum:
            del self.wanted[part.key]
            return bytes(data)
        if len(data) >= part.size:
            data.clear()
        elif len(data) >= part.end:
            self._ask(part.key, wanted, now)
        return None

    def fire(self, now: int) -> None:
        """Ask again for what has not come in time."""
        late = [(key, wanted) for key, wanted in self.wanted.items() if now >= wanted.due]
        if any(_needs_another_donor(key, wanted) for key, wanted in late):
            self._donors.rotate(-1)
        for key, wanted in late:
            wanted.misses += 1
            self._ask(key, wanted, now)

    def _ask(self, key: bytes, wanted: _Wanted, now: int) -> None:
        wanted.due, wanted.ahead = now + REPAIR_US, {}
        self._send((self._donors[0],), Fetch(key, len(wanted.data), wanted.least))
