"""The quality of one node's paths: it samples and probes them each second. Pure."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping

from vsync.transport.node_facts import FactExchange, Facts

EVERY_US = 900_000  #: at least, between two samples; they are taken with the notices

Sample = tuple[int, int, int, int]  #: from which node, to which, packets, lost ones


class PathWatch:
    """The paths of one node. ``exchange`` knows which peers it hears."""

    def __init__(self, exchange: FactExchange) -> None:
        self.facts: Facts = {}  #: for the other nodes; empty if all is well
        self.probes: defaultdict[tuple[int, int], SizeProbe] = defaultdict(SizeProbe)  #: by node and link
        self._exchange = exchange
        self._meters: dict[tuple[int, int], LossMeter] = {}
        self._next_at = 0

    def look(self, sample: Callable[[int], Sample], used: Mapping[int, Collection[int]], now: int) -> bool:
        """Take a sample for each peer if it is time to, and return whether it was. ``used``: their links in use."""
        if now < self._next_at:
            return False
        self._next_at = now + EVERY_US
        former, self._meters = self._meters, {}
        for source, target, packets, lost in map(sample, used):
            meter = self._meters[source, target] = former.get((source, target)) or LossMeter()
            meter.add(packets, lost)
        for key in [key for key in self.probes if key[0] not in used]:
            del self.probes[key]
        loss = [(*path, meter.per_mille) for path, meter in self._meters.items() if meter.per_mille]
        hears = self._exchange.hears
        narrow = [key for key, each in self.probes.items() if each.small_only and hears(key[0], now)]
        # The third field says that the path has no other link. The last release rejects a row without it.
        without_spare = {node for node, _ in narrow if all((node, link) in narrow for link in used[node])}
        small_only = [(node, link, node in without_spare and link in used[node]) for node, link in sorted(narrow)]
        rows = {"loss": loss, "small_only": small_only}
        self.facts = {key: value for key, value in rows.items() if value}
        return True


# -- loss ------------------------------------------------------------------------------------------------------
# Measure the loss on a path, and find the host that causes it. Pure.
#
# No packet is sent for this. With ``udp`` the receiver sees gaps in the numbers of datagrams, and with ``zmq`` the
# sender's kernel counts what TCP had to repeat. A slow or stopped process causes neither.

SAMPLES = 10  #: that are remembered; one is taken each second
REPEATED = 3  #: of them must have a loss. An outage is in one sample, however long it was
NOTABLE = 10  #: per mille; less counts as no loss
ALL = 1000


class LossMeter:
    """The loss on one path."""

    def __init__(self) -> None:
        self._shares: deque[float] = deque(maxlen=SAMPLES)

    def add(self, packets: int, lost: int) -> None:
        """Take a sample. Each has the same weight, so a busy second does not hide the quiet ones after it."""
        self._shares.append(min(max(lost, 0) / packets, 0.5) if packets > 0 else 0.0)

    @property
    def per_mille(self) -> int:
        """The loss if it is notable and goes on, else 0."""
        loss = round(ALL * sum(self._shares) / SAMPLES)
        return loss if loss >= NOTABLE and sum(map(bool, self._shares)) >= REPEATED else 0


# -- size probe ------------------------------------------------------------------------------------------------
# Find a link that carries small packets and drops large ones. Pure: time is an argument, in µs.
#
# A switch port or a tunnel may have a smaller MTU than the hosts, and say nothing. Pings and tokens pass then, and
# the first large message stops the ring. So a node now and then sends a probe that fills a packet. If that gets no
# answer, it sends a small and a large one each second: a link that only loses packets answers some of both.
#
# A node gets large probes only after it has answered a small one.
#
# While the ring is in trouble, ``urgent`` probes find such a link in a fraction of the token timeout. The link is
# then ``avoided`` until it has carried several large probes in a row, and twice as many after each relapse.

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
