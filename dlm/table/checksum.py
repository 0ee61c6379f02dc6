"""Checks that all members have the same table: a rolling checksum that they compare from time to time.

All that ordered messages do to shared names goes into one CRC (``RollingChecksum``). At every ``MARK_EVERY``-th
position each member takes a *mark* (``take_mark``) of the CRC, the counters and the members. So a decision that
differed is found at the next mark.

The lowest full member multicasts its mark (CHECK): one message per mark, and none if nothing happens. Members
with the same mark are silent. One with another mark multicasts it (VOTE), and then all members vote: full members
with their marks, others without. When all have voted, all know the same votes in the same order, and draw the same
conclusion: the majority is right or, without one, the lowest member. The others have *diverged* and start over.

With each mark another full member multicasts some names (LOOK), until all names have had their turn. At that
message's position everybody adds the state of these names to the CRC. So a difference that no decision has caused,
such as damaged memory, is found at the next mark.

A view ends a vote in progress. The next check finds the difference again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any
from zlib import crc32

import msgpack

from dlm.table import bodies, constants
from dlm.table.effects import Effects
from dlm.table.members import Membership
from dlm.table.messages import Kind, Message, encode
from dlm.table.state import TableState
from vsync.errors import Backpressure
from vsync.service import Host
from vsync.types.views import NO_RING, Member, RingId

NAMES = 128  #: names in one LOOK
NAME_BYTES = 8192  #: about how long they may be together
KEPT = 16  #: marks that are remembered
MISSING = -1  #: the vote of a full member that should have a mark there and has none

_PACK = msgpack.Packer().pack


def take_mark(table: TableState) -> None:
    """Take a mark of the table. Called at every position that is a multiple of ``MARK_EVERY``."""
    members = [table.members[node].encode() for node in sorted(table.members)]
    counters = tuple(table.ring), table.applied, table.last_fence
    state = *counters, members, table.spaces.encode(), table.failures.mark()
    code = crc32(_PACK(state), table.history.rolling.value)
    marks = table.marks
    marks[table.applied] = code
    while len(marks) > KEPT:
        del marks[min(marks)]


def on_look(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """LOOK: add the state of these names to the checksum."""
    for key in bodies.Look(*body).keys:
        entry = table.find(key)
        table.history.rolling.add((key, None if entry is None else entry.encode(key)))


def diverged(votes: Mapping[int, int | None]) -> list[int]:
    """Return the nodes that have diverged, given the vote of each (``None``: no full table)."""
    said = {node: value for node, value in sorted(votes.items()) if value is not None}
    if not said:
        return []
    value, count = Counter(said.values()).most_common(1)[0]
    right = value if 2 * count > len(said) else said[min(said)]
    return [node for node, value in said.items() if value != right]


class DivergenceCheck:
    """One member's part in comparing marks."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._ring = NO_RING  #: of the primary view in which marks are compared
        self._voters: frozenset[int] = frozenset()
        self._full: list[int] = []  #: nodes with a full table; the first of them sends CHECK
        self._position = 0  #: of the vote in progress
        self._voted = 0  #: position of this node's last vote
        self._votes: dict[int, int | None] = {}
        self.unsent: list[bytes] = []  #: messages that wait for room in the send queue
        self._turns: Iterator[bytes] = iter(())  #: the names that LOOK messages will contain next
        self.checked = 0  #: the last position at which a mark was compared
        self.found = 0  #: divergences of any member

    def entered(self, ring: RingId, voters: Iterable[int], full: Iterable[int]) -> None:
        """A primary view: its members that run the service, and those that have a full table."""
        self._ring, self._voters = ring, frozenset(voters)
        self._full = sorted(full) if len(self._voters) > 1 else []
        self._position = self._voted = 0
        self._votes.clear()
        self.unsent.clear()
        self._turns = iter(())

    def left(self) -> None:
        """There is no primary view, or this node is no member in it."""
        self.entered(NO_RING, (), ())

    def applied(self, table: TableState) -> tuple[bytes, ...]:
        """An operation was applied. Return the names for the next LOOK message, if this node sends it now."""
        full, me, at = self._full, self._host.me.node, table.applied
        if at % constants.MARK_EVERY or not full or at not in table.marks:
            return ()
        if me == full[0]:
            self._send(Kind.CHECK, at, table.marks[at])
        if me != full[at // constants.MARK_EVERY % len(full)]:
            return ()
        found = self._some()
        if not found:
            self._turns = table.keys.walk()
            found = self._some()
        return found

    def _some(self) -> tuple[bytes, ...]:
        found: list[bytes] = []
        size = 0
        while len(found) < NAMES and size < NAME_BYTES and (key := next(self._turns, None)) is not None:
            found.append(key)
            size += len(key)
        return tuple(found)

    def flush(self) -> None:
        """Submit what waits for room in the send queue."""
        while self.unsent:
            try:
                self._host.submit(self.unsent[0])
            except Backpressure:
                return
            del self.unsent[0]

    def deliver(self, origin: Member, message: Message, table: TableState | None) -> bool:
        """Take a CHECK or VOTE. True: this node has diverged. ``table``: only if it is complete."""
        seq, rep, position, value = bodies.Mark(*message.body)
        if (seq, rep) != tuple(self._ring):
            return False
        mine = None if table is None else _own(table, position)
        if message.kind == Kind.CHECK:
            self.checked = position
            if mine is not None and mine != value:
                self._vote(position, mine)
            return False
        if position < self._position:
            return False  # a newer vote has begun
        if position > self._position:
            self._position = position
            self._votes.clear()
        self._vote(position, mine)
        self._votes[origin.node] = value
        if self._voters - self._votes.keys():
            return False
        return self._judge(position)

    def _judge(self, position: int) -> bool:
        guilty, votes = diverged(self._votes), dict(sorted(self._votes.items()))
        self._votes.clear()
        if not guilty:
            return False
        self.found += 1
        values = {str(node): _hex(value) for node, value in votes.items()}
        self._host.event("dlm.diverged", position=position, nodes=guilty, values=values)
        return self._host.me.node in guilty

    def _vote(self, position: int, mine: int | None) -> None:
        if self._voted < position:
            self._voted = position
            self._send(Kind.VOTE, position, mine)

    def _send(self, kind: Kind, position: int, value: int | None) -> None:
        self.unsent.append(encode(kind, self._ring, 0, bodies.Mark(*self._ring, position, value)))
        self.flush()


def _own(table: TableState, position: int) -> int | None:
    """Return this node's mark; ``None`` if it was no full member at that position, or has forgotten the mark."""
    found = table.marks.get(position)
    if found is None and table.history.began < position and position > min(table.marks, default=0):
        return MISSING
    return found


def _hex(value: int | None) -> str:
    return "-" if value is None else "missing" if value == MISSING else f"{value:08x}"
