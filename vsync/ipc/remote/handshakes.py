"""The order in which a node works on connections that have not authenticated yet, and their limits. Pure.

A handshake takes two expensive steps: the node answers the client's first message, and later verifies its key.
That work is wasted unless the handshake finishes, so the node serves connections in this order:

1. Handshakes that it has begun.
2. Connections whose first message has arrived.
3. The listener. A crowd therefore waits in the kernel's backlog, where it costs nothing and displaces nobody.

A peer that needs more than a few steps loses its priority and takes turns with the listener. The work that can
precede the next ``accept`` is therefore bounded, however slowly peers send.

All these connections share a budget of time, which protects the ring. A handshake that proves a key gets its time
back, or a crowd of clients would lock itself out. Times are in µs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from vsync.types import limits

LISTENER = -1  #: Stands for the listening socket among the numbers of connections.
MAX_PENDING = 128  #: One more connection displaces the oldest one of the address that has the most.
ANSWER_US = 500_000  #: For so long after the node's answer, a handshake is not displaced.
PRIORITY_STEPS = 4  #: The two steps of a handshake, each of whose messages may arrive in two parts.
TICK_US = 100_000
BUDGET_US = 20_000  #: For each tick.


@dataclass(slots=True)
class _Pending:
    source: str
    expires_at: int
    steps: int = 0
    spent: int = 0
    answered_at: int | None = None


class Admission:
    """The unauthenticated connections of one port. The caller numbers them, and does the work."""

    def __init__(self) -> None:
        self.budget = BUDGET_US  #: What is left until the next ``tick``.
        self._pending: dict[int, _Pending] = {}  # the oldest first
        self._ready: dict[int, int] = {}  # since when each has waited for the node, the earliest first

    def note_ready(self, numbers: Iterable[int], now: int) -> None:
        """These connections, which may include ``LISTENER``, wait for the node."""
        for number in numbers:
            self._ready.setdefault(number, now)

    def take_next(self, now: int) -> int | None:
        """Return the connection to work on, unless none is ready or the budget is used up."""
        if self.budget <= 0 or not self._ready:
            return None
        number = min(self._ready, key=self._rank)
        waited = now - self._ready.pop(number)
        if number == LISTENER and self._is_full_of_work(now):
            self.budget = 0  # the listener stays ready, so the caller would spin
            return None
        if self._has_priority(number):
            self._pending[number].expires_at += waited  # a busy node is not the client's fault
        return number

    def add(self, number: int, source: str, now: int) -> int | None:
        """A connection was accepted. Return the one that must be closed to make room for it, if any."""
        displaced = self._next_to_displace(now)
        self._pending[number] = _Pending(source, now + limits.GREETING_S * 1_000_000)
        return displaced

    def note_answer(self, number: int, now: int) -> None:
        """The node has done the key exchange for this connection. Only the first call counts."""
        if self._pending[number].answered_at is None:
            self._pending[number].answered_at = now

    def charge(self, number: int, took: int) -> None:
        """A step has taken this long, and has proved no key."""
        self.budget -= took
        if (pending := self._pending.get(number)) is not None:
            pending.steps += 1
            pending.spent += took

    def admit(self, number: int) -> None:
        """A connection has proved a key. Its time may be of an earlier tick, so the budget grows for a crowd."""
        self.budget = min(self.budget + self._pending[number].spent, TICK_US)
        self.remove(number)

    def remove(self, number: int) -> None:
        """A connection was closed."""
        del self._pending[number]
        self._ready.pop(number, None)

    def tick(self, now: int) -> list[int]:
        """Renew the budget. Return the connections that must be closed because their peers are too slow."""
        self.budget = BUDGET_US
        overdue = [number for number, pending in self._pending.items() if now >= pending.expires_at]
        return [number for number in overdue if not (number in self._ready and self._has_priority(number))]

    def _next_to_displace(self, now: int) -> int | None:
        if len(self._pending) < MAX_PENDING:
            return None
        sources = self._displaceable(now)
        counts = Counter(sources.values())
        return max(sources, key=lambda number: counts[sources[number]])

    def _is_full_of_work(self, now: int) -> bool:
        """True if there is no room, and most connections are handshakes whose clients are about to finish them.

        The others would then be displaced before they could send anything. A few such handshakes must not stop the
        listener, or the silent connections in the backlog would keep clients out.
        """
        return len(self._pending) >= MAX_PENDING and 2 * len(self._displaceable(now)) < MAX_PENDING

    def _displaceable(self, now: int) -> dict[int, str]:
        """Return the addresses of all connections that the node has not just answered, the oldest first."""
        return {
            number: each.source
            for number, each in self._pending.items()
            if each.answered_at is None or now >= each.answered_at + ANSWER_US
        }

    def _has_priority(self, number: int) -> bool:
        return number != LISTENER and self._pending[number].steps < PRIORITY_STEPS

    def _rank(self, number: int) -> int:
        """Return the place in the list at the top of this file."""
        if not self._has_priority(number):
            return 3
        return 1 if self._pending[number].steps else 2
