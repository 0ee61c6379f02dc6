"""Split a frame that is larger than a datagram, and reassemble it. Pure.

::

    magic "VLp" | number of the frame u64 | index u16 | count u16 | part of the frame

Many networks drop IP fragments, so the transport does not leave this to the kernel. Each piece is sealed as a
datagram of its own. If a piece is lost, the frame is lost, and the ring repeats it under a new number.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

from vsync.errors import FrameError

PIECE_MAGIC = b"VLp"
MAX_BYTES = 256 << 10  #: of a frame
MAX_PIECES = 1024
MAX_INCOMPLETE = 4  #: frames per node; pieces of different frames mix only between ports and links
_HEADER = struct.Struct("!3sQHH")


def split(frame: bytes, number: int, room: int) -> list[bytes]:
    """Return pieces of at most ``room`` bytes, or none if the frame exceeds the limits of a receiver."""
    size = max(1, room - _HEADER.size)
    starts = range(0, len(frame), size)
    if len(frame) > MAX_BYTES or len(starts) > MAX_PIECES:
        return []
    return [
        _HEADER.pack(PIECE_MAGIC, number, index, len(starts)) + frame[start : start + size]
        for index, start in enumerate(starts)
    ]


@dataclass(slots=True)
class _Incomplete:
    count: int
    size: int = 0
    parts: dict[int, bytes] = field(default_factory=dict)


class Reassembler:
    """Collects the pieces from one node. A new frame displaces the oldest incomplete one, so no timer is needed."""

    def __init__(self) -> None:
        self._frames: dict[tuple[bytes, int], _Incomplete] = {}

    @property
    def stored_bytes(self) -> int:
        """The size of all parts that wait for the rest of their frame."""
        return sum(len(part) for frame in self._frames.values() for part in frame.parts.values())

    def add(self, process: bytes, piece: bytes) -> bytes | None:
        """Return the frame if this piece completes it. Raises ``FrameError``.

        ``process`` identifies the sending process, because a restarted node uses the same numbers again.
        """
        if len(piece) <= _HEADER.size:
            raise FrameError("piece without content")
        _, number, index, count = _HEADER.unpack_from(piece)
        if not index < count <= MAX_PIECES:
            raise FrameError(f"piece {index} of {count}")
        key, part = (process, number), piece[_HEADER.size :]
        frame = self._frames.setdefault(key, _Incomplete(count))
        if index in frame.parts:
            return None
        frame.parts[index] = part
        frame.size += len(part)
        if count != frame.count or frame.size > MAX_BYTES:
            del self._frames[key]
            raise FrameError("piece that does not fit its frame")
        if len(frame.parts) == count:
            del self._frames[key]
            return b"".join(frame.parts[each] for each in range(count))
        if len(self._frames) > MAX_INCOMPLETE:
            del self._frames[next(iter(self._frames))]
        return None
