"""A whole state on its way from one member to another, in pieces between the writes of the group.

The receiver's FETCH is the place in the order: there the sender saves its state, and the receiver begins to keep
the events that follow. The receiver answers each piece, so few are under way however slow it is.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import chain

from vsync.replication.copy import Event
from vsync.replication.messages import PIECE, Key, encode

__all__ = ["Receiving", "Sending"]

PIECE_BYTES = 128_000
UNDER_WAY = 4  #: pieces
_HEAD, _STATE, _END = range(3)


class Sending:
    """``name`` is the place of the FETCH. ``head`` and ``state`` are what ``Copy.save`` has returned."""

    def __init__(self, name: str, head: bytes, state: bytes | Iterable[bytes]) -> None:
        self.name = name
        self.done = False  #: the last piece is on its way
        self.room = UNDER_WAY
        chunks = [state] if isinstance(state, bytes | bytearray | memoryview) else state
        if isinstance(chunks, str) or not isinstance(chunks, Iterable):
            raise TypeError(f"save must return bytes or an iterable of bytes, not {type(state).__name__}")
        self._pieces = chain(_pieces(_HEAD, [head]), _pieces(_STATE, chunks), [(_END, b"")])

    def due(self) -> Iterator[bytes]:
        """Return the messages that may be sent now."""
        while self.room and not self.done:
            section, data = next(self._pieces)
            self.room, self.done = self.room - 1, section == _END
            yield encode(PIECE, self.name, section, data)


def _pieces(section: int, chunks: Iterable[bytes | memoryview]) -> Iterator[tuple[int, bytes]]:
    """Return the chunks in pieces of one size."""
    piece = bytearray()
    for chunk in chunks:
        rest = memoryview(chunk).cast("B")
        while len(piece) + len(rest) >= PIECE_BYTES:
            room = PIECE_BYTES - len(piece)
            yield section, bytes(piece + rest[:room])
            piece, rest = bytearray(), rest[room:]
        piece += rest
    if piece:
        yield section, bytes(piece)


class Receiving:
    """``name`` is the place of the FETCH."""

    def __init__(self, name: str, sender: Key) -> None:
        self.name = name
        self.sender = sender
        self.since: list[Event] = []  #: what the group has delivered behind that place
        self._sections = BytesIO(), BytesIO()

    def add(self, section: int, data: bytes) -> tuple[bytes, bytes] | None:
        """Take a piece. After the last one return the head and the state."""
        if section in (_HEAD, _STATE):
            self._sections[section].write(data)
            return None
        return self._sections[_HEAD].getvalue(), self._sections[_STATE].getvalue()
