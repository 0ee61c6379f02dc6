"""Catch-up by messages, for a member whose state is a prefix of the one that continues.

Members that left one primary ring in different groups may have delivered different amounts of its messages. Their
states are prefixes of one history, and the longest one continues at once. The others need not lose their locks:
some member that is present has received what they miss, and above the position up to which *everybody* has
received it there is little.

* Every member keeps the messages above that position (``ReplayLog``).
* One that continues, the *source*, multicasts what the member furthest behind misses (``CatchUpSender``).
* A lagging member keeps its membership. It stores what is ordered since the view, applies what it has missed, then
  the view itself, then what it has stored (``CatchUpReceiver``). So it decides about its private names itself, as
  if it had never been away.

The missed messages are sent in the ordered stream, but their position there does not matter. Another view ends the
catch-up. A member that is still behind then has an old state, which was overtaken, and starts over.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence

import msgpack

from dlm.table import bodies
from dlm.table.copies.surviving_state import HeldMessage
from dlm.table.messages import Kind, Message, decode, encode
from vsync.helpers.shapes import unpacked
from vsync.types.views import Member, RingId

PIECE = 256 * 1024  #: bytes in one message
WINDOW = 4  #: pieces in flight at once
_ROWS = [(int, int, bytes)]


class ReplayLog(deque[tuple[int, Member, Message]]):
    """The messages applied since the primary view that some member there may lack, with their places in the ring.

    Messages below the ring's stable place were received by all members. They will deliver them even if the sender,
    and all who have delivered them, have failed by then. ``stable`` is the position of the table up to there.

    ``base`` is the position up to which nothing is kept, as every member has applied it, or will have when it
    leaves the ring. For that it is not enough that all have received a message: if a member goes to a minority, it
    applies nothing behind a SAFE message that it does not know to be stable. So ``base`` follows the ring's stable
    place two visits of the token later, when all members know that place.
    """

    __slots__ = ("_growing", "_line", "_line_before", "_whole", "base", "stable")

    def __init__(self) -> None:
        super().__init__()
        self.base = self.stable = 0
        self._whole = False  #: nothing was dropped since the beginning of the view
        self._line_before = self._line = 0  #: the stable place at the last two visits of the token
        self._growing = False

    @property
    def replayable_from(self) -> int:
        """A member that has applied at least so much can get the rest from here.

        Zero if nothing was dropped since the view: a member that installs that view on the way into the next one
        is at its beginning, but cannot say at which position that is.
        """
        return 0 if self._whole else self.base

    def begin(self, applied: int) -> None:
        """A primary view begins at this position. All its members have what was before."""
        self.clear()
        self._line_before = self._line = 0
        self.base = self.stable = applied
        self._whole = self._growing = True

    def stop(self) -> None:
        """This node has left the ring, whose stable place no longer changes."""
        self._growing = False

    def trim(self, line: int) -> bool:
        """At a visit of the token: ``line`` is the ring's stable place. True if more of the table is stable."""
        if not self._growing:
            return False
        known_to_all, self._line_before, self._line = self._line_before, self._line, line
        if not self:
            return False
        more = self.advance(line)
        before = len(self)
        while self and self[0][0] < known_to_all:
            self.popleft()
        if len(self) < before:
            self.base, self._whole = self.base + before - len(self), False
        return more

    def advance(self, line: int) -> bool:
        """All members have the messages below this place in the ring. True if more of the table is stable."""
        if not self._growing or not self:
            return False
        before = stable = self.stable - self.base
        if self[-1][0] < line:
            stable = len(self)
        else:
            while stable < len(self) and self[stable][0] < line:
                stable += 1
        self.stable = self.base + stable
        return stable > before

    def since(self, applied: int) -> list[HeldMessage]:
        """Return the messages applied after this position, which must not be before ``base``."""
        return [(origin, message) for _, origin, message in list(self)[applied - self.base :]]


#: What was applied before the view changed the state's identity, and after.
MissedMessages = tuple[list[HeldMessage], list[HeldMessage]]


class CatchUpSender:
    """Sends what lagging members have missed."""

    def __init__(
        self, ring: RingId, applied: int, before: Iterable[HeldMessage], after: Iterable[HeldMessage]
    ) -> None:
        """``before`` follows position ``applied`` and was applied in the old view's epoch, ``after`` in that of the
        new view.
        """
        self.ring = ring
        whole: bytes = msgpack.packb((applied, _rows(before), _rows(after)))
        self._pieces = [whole[start : start + PIECE] for start in range(0, len(whole), PIECE)]
        self._sent = self._delivered = 0

    @property
    def done(self) -> bool:
        """True if all of them were delivered."""
        return self._delivered == len(self._pieces)

    def due(self) -> Iterator[bytes]:
        """Yield the messages that may be submitted now. One counts as sent when the next is asked for."""
        total = len(self._pieces)
        while self._sent < min(total, self._delivered + WINDOW):
            piece = bodies.CatchUp(*self.ring, self._sent, total, self._pieces[self._sent])
            yield encode(Kind.CATCH_UP, self.ring, 0, piece)
            self._sent += 1

    def on_piece(self, message: Message) -> None:
        """A piece was delivered."""
        piece = bodies.CatchUp(*message.body)
        if (piece.view_seq, piece.view_rep) == self.ring and piece.number == self._delivered:
            self._delivered += 1


class CatchUpReceiver:
    """Collects what this node has missed; its table is at position ``applied``."""

    def __init__(self, ring: RingId, applied: int) -> None:
        self.ring = ring
        self.log: list[tuple[int, Member, Message]] = []  #: ordered since the view, with the place in the ring
        self._applied = applied
        self._pieces: list[bytes] = []

    def on_piece(self, message: Message) -> MissedMessages | None:
        """Take a piece. Return all missed messages when they are complete.

        Raise ``ValueError`` if they cannot be used.
        """
        seq, rep, index, total, piece = bodies.CatchUp(*message.body)
        if (seq, rep) != tuple(self.ring) or index != len(self._pieces):
            return None
        self._pieces.append(piece)
        if len(self._pieces) < total:
            return None
        applied, before, after = unpacked(b"".join(self._pieces), (int, _ROWS, _ROWS))
        if applied > self._applied:
            raise ValueError(f"catch-up starts at position {applied}, but this node is at {self._applied}")
        return _held(before[self._applied - applied :]), _held(after)


def _rows(held: Iterable[HeldMessage]) -> list[tuple[int, int, bytes]]:
    return [(*origin, encode(message.kind, message.ring, message.serial, message.body)) for origin, message in held]


def _held(rows: Sequence[tuple[int, int, bytes]]) -> list[HeldMessage]:
    return [(Member(node, incarnation), decode(payload)) for node, incarnation, payload in rows]
