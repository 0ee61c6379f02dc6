"""A node's own ordered messages, kept until its own table has applied them.

A restart needs several messages for each lock. Consecutive ones travel in a *batch*: one message of the ring that
carries their payloads. Each keeps its serial number, and the receiver unpacks the batch before anything else looks
at it. So the table, the replay log, catch-up and recordings know only single messages, and so does this outbox: it
forms batches when it submits, and again after each view (M14).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Any

from dlm.table.bodies import Operation
from dlm.table.messages import BATCHABLE, Kind, Message, encode, encode_batch, message_of
from vsync.errors import Backpressure
from vsync.service import Host
from vsync.types.views import NO_RING, RingId

BATCH_MESSAGES = 64  #: in one batch, at most
BATCH_BYTES = 16 * 1024  #: of their payloads, at most; a larger message travels alone
#: No batch is submitted while so many messages are in flight. The ring limits what a member delivers in one turn
#: by a count in which a batch is one message.
MAX_IN_FLIGHT = 1024

#: The bodies of these are made just as ``decode`` would return them.
_NOT_DECODED = BATCHABLE | {Kind.LOCK, Kind.LOCK_ALL, Kind.UNLOCK, Kind.GIVE_BACK, Kind.PERMIT, Kind.ARRIVE}
#: These need not wait for the token. The others are rare, and what follows them needs a rotation of the token.
_FORWARDED = frozenset({
    Kind.LOCK, Kind.LOCK_ALL, Kind.UNLOCK, Kind.GIVE_BACK, Kind.CONVERT, Kind.CANCEL, Kind.IN_USE, Kind.END,
    Kind.UNLOCK_ALL, Kind.CANCEL_ALL, Kind.PUBLISH, Kind.YIELD, Kind.REFILL, Kind.REFILL_SOME, Kind.PERMIT,
    Kind.ARRIVE, Kind.COUNT,
})  # fmt: skip
_KEEP, _PUBLISH = Kind.KEEP, Kind.PUBLISH  # Python 3.11 is slow to look up a member of an enum

Mark = tuple[RingId, int]  #: a membership, and how many messages it had made
_Entry = tuple[Message, bytes, tuple[bytes, ...]]  #: a message, its payload, and the names that it is about


class Outbox:
    """The messages of one membership, numbered from 1 without gaps.

    ``under_way`` counts, for each name, own messages that are not applied yet. While there is one, the master of
    the name may not decide alone: it would overtake that message. Messages that a view drops are sent again, in
    order. If one arrives twice, the second copy has an old serial number and does not count.
    """

    def __init__(self) -> None:
        self.ring = NO_RING  #: the primary ring that admitted this membership
        self.under_way: dict[bytes, int] = {}  #: never 0: a name without messages has no entry
        self.sent = 0  #: messages handed to the ring, for counters
        self._entries: deque[_Entry] = deque()
        self._serial = 0
        self._last_keep = 0  #: the serial number of the latest KEEP
        self.unsent = 0  #: so many of the last entries are still to be submitted; never more than there are
        #: From a view until nothing is unsent. Any number of requests, and of their withdrawals, may have gathered
        #: while the node could not send, so they need the host's allowance now. Later messages wait behind them.
        self.is_paced = False

    def __len__(self) -> int:
        return len(self._entries)

    def begin(self, ring: RingId) -> None:
        """Begin a new membership: nothing of the former one is ever sent again."""
        self.ring = ring
        self._entries.clear()
        self.under_way.clear()
        self._serial = self._last_keep = self.unsent = 0
        self.is_paced = True

    def add(self, kind: int, body: tuple[Any, ...], keys: Iterable[bytes] = ()) -> None:
        """Append a message about these names. ``flush`` sends it."""
        self._serial += 1
        keys, under_way = tuple(keys), self.under_way
        fields = int(kind), self.ring, self._serial, body
        self._entries.append((message_of(fields), encode(*fields), keys))
        self.unsent += 1
        for key in keys:
            under_way[key] = under_way[key] + 1 if key in under_way else 1

    def collects(self, kind: int) -> bool:
        """True if the message that was just added should wait for others to join its batch.

        It waits only while earlier messages are in flight, and until the next visit of the token at most. So a
        single request is not delayed. Nor is a PUBLISH that another node waits for, outside a series of KEEPs.
        """
        if kind is _KEEP:
            self._last_keep = self._serial
        elif kind is _PUBLISH and self._last_keep <= self._serial - len(self._entries):
            return False
        return self.unsent < len(self._entries) and self.unsent % BATCH_MESSAGES != 0

    def flush(self, host: Host, wants_receipts: bool = False) -> None:
        """Submit new messages. What a full send queue or ``is_paced`` holds back stays for the next call."""
        while self.unsent:
            message, payload, keys = self._entries[-self.unsent]
            try:
                if self.unsent > 1 and len(batch := self._next_batch()) > 1:
                    if len(self._entries) - self.unsent >= MAX_IN_FLIGHT:
                        return
                    host.submit(encode_batch(batch), weight=len(batch))
                    self.unsent -= len(batch)
                    self.sent += len(batch)
                    continue
                if message.kind in _FORWARDED:
                    if self.is_paced and not host.admits(len(keys) or 1):
                        return
                    host.forward(payload, wants_receipts)
                else:
                    host.submit(payload)
            except Backpressure:
                return
            self.unsent -= 1
            self.sent += 1

    def _next_batch(self) -> list[bytes]:
        """Return the payloads of the first unsent messages, as far as they fit into one batch."""
        payloads, size = [], 0
        for index in range(-self.unsent, min(BATCH_MESSAGES - self.unsent, 0)):
            message, payload, _ = self._entries[index]
            size += len(payload)
            if message.kind not in BATCHABLE or size > BATCH_BYTES:
                break
            payloads.append(payload)
        return payloads

    def mark(self) -> Mark:
        """Return the present end of the outbox, for ``passed``."""
        return self.ring, self._serial

    def has_sent(self, mark: Mark) -> bool:
        """True if all messages before the mark are submitted, or will never be."""
        return mark[0] != self.ring or mark[1] <= self._serial - self.unsent

    def passed(self, mark: Mark) -> bool:
        """True if all messages before the mark are applied, or will never be."""
        return mark[0] != self.ring or mark[1] <= self._serial - len(self._entries)

    def bodies(self, kind: int, key: bytes) -> list[tuple[Any, ...]]:
        """Return the messages of one kind about a name that are not applied yet."""
        entries = self._entries if key in self.under_way else ()
        return [message.body for message, _, keys in entries if message.kind == kind and key in keys]

    def lock_requests(self, prefix: bytes) -> list[tuple[int, int]]:
        """Return session and handle of the requests for single locks in a lockspace that are not applied yet."""
        requests = (Operation(*message.body) for message, _, _ in self._entries if message.kind == Kind.LOCK)
        return [(each.session, each.h) for each in requests if each.key.startswith(prefix)]

    def rewind(self) -> None:
        """At a primary view: submit all messages again that are not applied."""
        self.unsent, self.is_paced = len(self._entries), True

    def as_sent(self, payload: bytes) -> Message | None:
        """Return the own message that comes back with this payload as it was made, else ``None``.

        That saves decoding it. And a lock has the same objects for its name and numbers as its handle, not equal
        ones, which takes less memory.
        """
        if not self._entries:
            return None
        message, sent, _ = self._entries[0]
        return message if sent == payload and message.kind in _NOT_DECODED else None

    def applied(self, serial: int) -> None:
        """The own table has applied this message."""
        message, _, keys = self._entries.popleft()
        assert message.serial == serial, "own messages are applied in order"
        if self.unsent:  # this one may be among them, after ``rewind``
            self.unsent = min(self.unsent, len(self._entries))
        for key in keys:
            left = self.under_way[key] - 1
            if left:
                self.under_way[key] = left
            else:
                del self.under_way[key]
