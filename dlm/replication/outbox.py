"""A node's own ordered messages, kept until its own table has applied them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from dlm.table.messages import Kind, Message, encode
from vsync.errors import Backpressure
from vsync.types import NO_RING, RingId

__all__ = ["Mark", "Outbox"]

_ASKING = (Kind.LOCK, Kind.LOCK_ALL)

Mark = tuple[RingId, int]  #: a membership, and how many messages it had made


class _Entry(NamedTuple):
    serial: int
    payload: bytes
    keys: tuple[bytes, ...]
    kind: int
    body: tuple[Any, ...]


class Outbox:
    """The messages of one membership, numbered from 1 without gaps.

    ``under_way`` counts, for each name, own messages that are not applied yet. While there is one, the master of
    the name may not decide alone: it would overtake that message. Messages that a view drops are sent again, in
    order. If one arrives twice, the second copy has an old serial number and does not count.
    """

    def __init__(self) -> None:
        self.ring = NO_RING  #: the primary ring that admitted this membership
        self.under_way: dict[bytes, int] = {}
        self.sent = 0  #: messages handed to the ring, for counters
        self._entries: deque[_Entry] = deque()
        self._serial = 0
        self._submitted = 0

    def __len__(self) -> int:
        return len(self._entries)

    def begin(self, ring: RingId) -> None:
        """Begin a new membership: nothing of the former one is ever sent again."""
        self.ring = ring
        self._entries.clear()
        self.under_way.clear()
        self._serial = self._submitted = 0

    def add(self, kind: int, body: tuple[Any, ...], keys: Iterable[bytes] = ()) -> None:
        """Append a message about these names. ``flush`` sends it."""
        self._serial += 1
        entry = _Entry(self._serial, encode(kind, self.ring, self._serial, body), tuple(keys), kind, body)
        self._entries.append(entry)
        for key in entry.keys:
            self.under_way[key] = self.under_way.get(key, 0) + 1

    def flush(self, submit: Callable[[bytes], None]) -> None:
        """Submit new messages. What a full send queue refuses stays for the next call."""
        if self._submitted == self._serial:
            return
        first = self._entries[0].serial
        for index in range(self._submitted + 1 - first, len(self._entries)):
            try:
                submit(self._entries[index].payload)
            except Backpressure:
                return
            self._submitted = first + index
            self.sent += 1

    def mark(self) -> Mark:
        """Return the present end of the outbox, for ``passed``."""
        return self.ring, self._serial

    def passed(self, mark: Mark) -> bool:
        """True if all messages before the mark are applied, or will never be."""
        return mark[0] != self.ring or mark[1] <= self._serial - len(self._entries)

    def bodies(self, kind: int, key: bytes) -> list[tuple[Any, ...]]:
        """Return the messages of one kind about a name that are not applied yet."""
        entries = self._entries if key in self.under_way else ()
        return [entry.body for entry in entries if entry.kind == kind and key in entry.keys]

    def rewind(self) -> None:
        """At a primary view: submit all messages again that are not applied."""
        self._submitted = self._serial - len(self._entries)

    def as_sent(self, payload: bytes) -> Message | None:
        """Return the own lock request that comes back with this payload as it was made, else ``None``.

        Its names and numbers are kept as long as the locks: with the same objects as in the handles, not equal
        ones, they take less memory.
        """
        entry = self._entries[0] if self._entries else None
        if entry is None or entry.kind not in _ASKING or entry.payload != payload:
            return None
        return Message(int(entry.kind), self.ring, entry.serial, entry.body)

    def applied(self, serial: int) -> None:
        """The own table has applied this message."""
        entry = self._entries.popleft()
        assert entry.serial == serial, "own messages are applied in order"
        self._submitted = max(self._submitted, serial)
        for key in entry.keys:
            left = self.under_way[key] - 1
            if left:
                self.under_way[key] = left
            else:
                del self.under_way[key]
