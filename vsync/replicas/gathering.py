"""Lets the threads that write in a loop share one batch. Times are seconds.

When a batch is answered, its callers need a moment to wake up and write again. If the next batch left immediately,
they would just miss it. The callers would then form two groups that take turns, and each write would last two round
trips. So the next batch waits for them, but only if they came back in time after the previous one. Callers that
write at random times rarely do, so they are rarely delayed.
"""

from __future__ import annotations

from vsync.replicas.link import Link

LONGEST_WAIT_S = 0.002


class Gathering:
    """The pause between two batches of one member. ``added`` is the number of all its writes so far."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._sent_at = self._until = 0.0
        self._expected = 0  # the value of ``added`` when the answered callers have written again
        self._are_back = self._waits = False

    def sent(self) -> None:
        """A batch has left."""
        self._sent_at = self._link.now

    def answered(self, callers: int, added: int) -> None:
        """So many waiting callers are about to get their results. The pause is at most half a round trip."""
        now = self._link.now
        self._until, self._expected = now + min((now - self._sent_at) / 2, LONGEST_WAIT_S), added + callers
        self._waits, self._are_back = self._are_back, False

    def observe(self, added: int) -> None:
        """Note whether the callers are back in time, even if the next batch has not waited for them."""
        if added >= self._expected and self._link.now <= self._until:
            self._are_back = True

    def is_over(self) -> bool:
        """True if the next batch may leave. If not, the member acts again when it may."""
        return self._are_back or not self._waits or self._link.reached(self._until)
