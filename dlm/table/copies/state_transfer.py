"""State transfer: joining members get the table as it was at their view, in chunks, while all others continue.

The lowest full member, the *donor*, copies the table at the position of the view (``dlm.table.snapshot``) and
multicasts it in chunks. If it fails, there is another view and a new transfer from the beginning, so nobody uses a
part of a table, and only the donor needs a copy. The joiner stores the messages that are ordered since its view.
When the table is complete it applies them, a few at a time; new ones go to the end. Chunks are ordered messages,
but their position in the order does not matter.

The joiner's kept locks expire meanwhile, so both nodes work as fast as their CPUs allow. But the token waits while
a node works, and with it all members. So both do only a short step in each turn (``dlm.table.turn_budget``).
Reading costs more than writing, so the joiner keeps the chunks until it gets to them. A donor whose turns are long
with its clients' work makes its steps longer in proportion, or the transfer would starve.

The copy also has the donor's watermarks (M23), and the rest of the time of each parked lock (M25).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from heapq import heappush
from typing import Any

from dlm.table import bodies, turn_budget
from dlm.table.copies.catch_up import ReplayLog
from dlm.table.copies.lease import stretched
from dlm.table.messages import Kind, Message, encode
from dlm.table.snapshot import Damage, NoteFor, StateCopy, StateReader
from dlm.table.table import Table
from dlm.table.turn_budget import ITEM_COST
from vsync.helpers.shapes import fits
from vsync.types.views import Member, RingId

CHUNK_SIZE = 16 * 1024  #: bytes in one message, about
STEP = 128 * ITEM_COST  #: units (``dlm.table.turn_budget``) that the donor writes in one turn
STEP_US = 200  #: from the start of one step to the next. A step takes longer, so this only ends the turn
SLOW_TURN = 15  #: A step grows by ``STEP`` for each such multiple of ``STEP_US`` since the previous one ..
LONGEST_STEP = 16  #: .. up to this multiple of ``STEP``
LARGEST = 256 * 1024  #: a larger name is sent in pieces of this size
WINDOW = 8  #: chunks in flight at once
READ = 48 * ITEM_COST  #: units of a turn for reading, which costs more than other work
FREED = 64  #: effects that are freed in one step
_TIMES_LEFT = [(int, int, bytes, int)]  #: for each parked lock of a name: two parts of its key, its ticket, and µs


class Donor:
    """Sends the table to joining members."""

    def __init__(self, ring: RingId, table: Table, now: int, times_left: NoteFor | None = None) -> None:
        self.ring = ring
        self._copy = StateCopy(table, times_left, with_watermarks=True)
        self._objects = self._copy.pieces()
        self._next = b""  #: the next part of the stream, not sent yet
        self._last = False  #: the stream has no further objects
        self._sent = self._delivered = 0
        self._left, self._step_at = STEP, now  #: of the present step, and its start
        self._rest = next(self._objects)  # the head is of this position

    @property
    def done(self) -> bool:
        """True if every chunk was delivered."""
        return self._last and not self._next and self._delivered == self._sent

    def drop(self) -> None:
        """Stop: there is another view."""
        self._copy.drop()

    def next_deadline(self) -> int | None:
        """Return when the next chunk is to be made (``refill``, ``due``)."""
        if self._next or self._last or self._sent >= self._delivered + WINDOW:
            return None
        return self._step_at if self._rest or self._left > 0 else self._step_at + STEP_US

    def refill(self, now: int) -> None:
        """Time has passed, so the next step may begin."""
        if (passed := now - self._step_at) >= STEP_US:
            self._left = STEP * min(max(passed // (SLOW_TURN * STEP_US), 1), LONGEST_STEP)
            self._step_at = now

    def due(self, made: bool = False) -> Iterator[bytes]:
        """Yield the chunks that may be submitted now. One counts as sent when the next is asked for.

        With ``made`` only a chunk that exists already: for moments when others wait.
        """
        while self._sent < self._delivered + WINDOW and (self._next if made else self._fill()):
            last = self._last and len(self._next) <= LARGEST
            yield encode(Kind.CHUNK, self.ring, 0, bodies.Chunk(*self.ring, self._sent, last, self._next[:LARGEST]))
            self._sent += 1
            self._next = self._next[LARGEST:]

    def _fill(self) -> bool:
        """Prepare a chunk if there is none. Return True if there is one."""
        if self._next:
            return True
        self._next, self._rest = self._rest, b""
        found = b""
        while not found and not self._last and self._left > 0:
            found = self._take()
        self._next += found
        return bool(self._next)

    def _take(self) -> bytes:
        """Return the objects of the next names; names that were removed have none."""
        parts: list[bytes] = []
        size = 0
        while size < CHUNK_SIZE and self._left > 0:
            each = next(self._objects, None)
            if each is None:
                self._last = True
                break
            parts.append(each)
            size += len(each)
            self._left -= self._copy.cost
        return b"".join(parts)

    def on_chunk(self, message: Message) -> None:
        """A chunk was delivered."""
        chunk = bodies.Chunk(*message.body)
        if (chunk.view_seq, chunk.view_rep) == self.ring and chunk.number == self._delivered:
            self._delivered += 1


class Joiner:
    """Receives the table at a joining member, and stores the messages that are ordered since its view."""

    def __init__(self, ring: RingId, me: int, now: int) -> None:
        self.ring = ring
        self.table = Table(me)
        self.received = 0  #: chunks
        #: A heap of the parked locks: when the time is over by this node's clock, the name, the key and the ticket.
        self.deadlines: list[tuple[int, bytes, int, int, bytes]] = []
        self._now = now
        self._reader = StateReader(self.table, now, self._note_times)
        self._unread = self._all = False  #: of what has come, and whether that is all
        self._replaying = False  #: the state was there, and the log has been begun
        self._log: deque[tuple[int, Member, Message]] = deque()
        self._event: Iterator[int] = iter(())  #: the rest of the message that is being applied

    @property
    def whole(self) -> bool:
        """True if the table has come, and only the stored messages have to be applied."""
        return self._reader.whole

    @property
    def busy(self) -> bool:
        """True if there is something for ``catch_up``."""
        return self._unread or self.whole

    def log(self, position: int, origin: Member, message: Message) -> None:
        """Store an ordered message that the transferred table does not contain."""
        self._log.append((position, origin, message))

    def on_chunk(self, message: Message) -> None:
        """Take a chunk; it is read by ``catch_up``."""
        seq, rep, index, last, piece = bodies.Chunk(*message.body)
        if (seq, rep) != tuple(self.ring) or index != self.received:
            return
        self.received += 1
        self._reader.put(piece)
        self._unread, self._all = True, last

    def catch_up(self, units: int, now: int, kept: ReplayLog) -> tuple[int, bool]:
        """Read some of the chunks, then apply some of the stored messages. Return the rest of the ``units``, and
        True if all is done.

        Raise ``Damage`` if the table is not, byte for byte, what was sent.
        """
        self.table.now = self._now = now
        if self._unread:
            reading = min(units, READ)
            left, done = turn_budget.run_for(self._reader.read(), reading)
            units -= reading - left
            self._unread = not done
            if done and self._all and not self.whole:
                raise Damage("it is truncated")
        if self._unread or not self.whole:
            return units, False
        if not self._replaying:
            self._replaying = True
            kept.begin(self.table.applied)
        return turn_budget.run_for(self._applying(kept), units)

    def _note_times(self, name: bytes, times_left: Any) -> None:
        """The donor has measured them before this moment, so no deadline is earlier than its own."""
        if not fits(times_left, _TIMES_LEFT):
            raise Damage("the times of its parked locks cannot be read")
        for move, fence, ticket, left_us in times_left:
            due = self._now + (stretched(left_us) if left_us > 0 else left_us)
            heappush(self.deadlines, (due, name, move, fence, ticket))

    def _applying(self, kept: ReplayLog) -> Iterator[int]:
        while True:
            while (cost := next(self._event, None)) is not None:  # ``yield from`` would close it with this turn
                yield cost
            if not self._log:
                return
            self._event = self._apply(*self._log.popleft(), kept)

    def _apply(self, position: int, origin: Member, message: Message, kept: ReplayLog) -> Iterator[int]:
        """A job: apply one message. A goodbye or the release of a lockspace may take many turns."""
        jobs: list[Iterator[int]] = []
        effects = self.table.apply(origin, message, jobs.append)
        if effects is not None:
            kept.append((position, origin, message))
        for job in jobs:
            yield from job
        while effects and len(effects) > FREED:
            del effects[-FREED:]
            yield ITEM_COST
        yield ITEM_COST
