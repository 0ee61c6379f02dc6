"""Find a link that carries small packets and drops large ones. Pure: time is an argument, in µs.

A switch port or a tunnel may have a smaller MTU than the hosts, and say nothing. Pings and tokens pass then, and
the first large message stops the ring. So a node now and then sends a probe that fills a packet. If that gets no
answer, it sends a small and a large one each second: a link that only loses packets answers some of both.

A node gets large probes only after it has answered a small one.

While the ring is in trouble, ``urgent`` probes find such a link in a fraction of the token timeout. The link is
then ``avoided`` until it has carried several large probes in a row, and twice as many after each relapse.
"""

from __future__ import annotations

GOOD_US = 10_000_000  #: from an answered large probe to the next one
SLOW_US = 5_000_000  #: between two rounds after ``QUICK`` of them
QUICK = 8
PROOF = 4  #: answers to small probes, without one to a large probe
URGENT_US = 40_000  #: between two urgent rounds
TRUSTED_US = 250_000  #: from an answered large probe to the next urgent round
REPAIRED = 3  #: large probes in a row that an avoided link must carry
MAX_REPAIRED = 48
STEADY_US = 60_000_000  #: a failure that comes this long after the repair is no relapse


class SizeProbe:
    """The probes of one link to one peer."""

    def __init__(self) -> None:
        self.avoided = False  #: other links are preferred
        self._answers = False  # the peer knows probes
        self._next_at = 0
        self._rounds = 0  # since the last large answer
        self._small_answers = 0  # likewise
        self._urgent_at = self._steady_at = 0
        self._streak, self._needed = 0, REPAIRED  # answers to large probes in a row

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

    def urgent(self, now: int) -> list[bool]:
        """As ``due``, while the ring is in trouble. It may be called at any rate."""
        if self.avoided or now < self._urgent_at:
            return []
        self._urgent_at, self._rounds = now + URGENT_US, max(self._rounds, 1)
        return [False, True] if self._answers else [False]

    def answered(self, large: bool, now: int) -> None:
        """An answer has come."""
        if large:
            self._large_answered(now)
        elif not self._answers:
            self._answers, self._rounds, self._next_at = True, 1, now
        elif self._rounds:
            self._small_answers += 1
            if self.small_only and not self.avoided:
                self._needed = min(2 * self._needed, MAX_REPAIRED) if now < self._steady_at else REPAIRED
                self.avoided, self._streak, self._next_at = True, 0, now

    def _large_answered(self, now: int) -> None:
        self._streak = self._streak + 1 if self._rounds <= 1 else 1
        if self.avoided and self._streak >= self._needed:
            self.avoided, self._steady_at = False, now + STEADY_US
        self._rounds = self._small_answers = 0
        self._next_at = now if self.avoided else now + GOOD_US
        self._urgent_at = now + TRUSTED_US
