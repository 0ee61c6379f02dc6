"""The quality of one node's paths: it samples and probes them each second. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping

from vsync.transport.node_facts import FactExchange, Facts
from vsync.transport.quality.loss import LossMeter
from vsync.transport.quality.size_probe import SizeProbe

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
