"""Find a link that carries small packets and drops large ones. Pure: time is an argument, in µs.

A switch port or a tunnel may have a smaller MTU than the hosts, and say nothing. Pings and tokens pass then, and
the first large message stops the ring. So a node now and then sends a probe that fills a packet. If that gets no
answer, it sends a small and a large one each second: a link that only loses packets answers some of both.

A node gets large probes only after it has answered a small one.
"""

from __future__ import annotations

__all__ = ["SizeProbe"]

GOOD_US = 10_000_000  #: from an answered large probe to the next one
SLOW_US = 5_000_000  #: between two rounds after ``QUICK`` of them
QUICK = 8
PROOF = 4  #: answers to small probes, without one to a large probe


class SizeProbe:
    """The probes of one link to one peer."""

    def __init__(self) -> None:
        self._answers = False  # the peer knows probes
        self._next_at = 0
        self._rounds = 0  # since the last large answer
        self._small_answers = 0  # likewise

    @property
    def small_only(self) -> bool:
        """True if the link drops large packets."""
        return self._small_answers >= PROOF

    def due(self, now: int) -> list[bool]:
        """Return the probes to send now; true stands for a large one. Called each second."""
        if now < self._next_at:
            return []
        self._rounds += 1
        self._next_at = now + SLOW_US if self._rounds >= QUICK else now
        if not self._answers:
            return [False]
        return [True] if self._rounds == 1 else [False, True]

    def answered(self, large: bool, now: int) -> None:
        """An answer has come."""
        if large:
            self._rounds, self._small_answers, self._next_at = 0, 0, now + GOOD_US
        elif not self._answers:
            self._answers, self._rounds, self._next_at = True, 1, now
        elif self._rounds:
            self._small_answers += 1
