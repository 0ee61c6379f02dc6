"""Measure the loss on a path, and find the host that causes it. Pure.

No packet is sent for this. With ``udp`` the receiver sees gaps in the numbers of datagrams, and with ``zmq`` the
sender's kernel counts what TCP had to repeat. A slow or stopped process causes neither.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from typing import NamedTuple

__all__ = ["ALL", "NOBODY", "LossMeter", "LossyHost", "PathLoss", "lossy_host"]

SAMPLES = 10  #: that are remembered; one is taken each second
REPEATED = 3  #: of them must have a loss. An outage is in one sample, however long it was
NOTABLE = 10  #: per mille; less counts as no loss
HEAVY = 100
ALL = 1000
OUTWEIGHS = 4  #: the paths of a lossy host lose more than so many times as much as all other paths together

PathLoss = tuple[int, int, int]  #: from which node, to which, and the loss in per mille


class LossyHost(NamedTuple):
    """The node on whose paths the loss is."""

    node: int
    heavily: bool


NOBODY = LossyHost(0, False)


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


def lossy_host(paths: Iterable[PathLoss]) -> LossyHost:
    """Return the common end of the lossy paths. One path has two such ends, and a lossy network has none."""
    pairs: dict[tuple[int, int], int] = {}
    for source, target, loss in paths:
        pair = min(source, target), max(source, target)
        pairs[pair] = max(loss, pairs.get(pair, 0))
    sums: Counter[int] = Counter()
    for pair, loss in sorted(pairs.items()):
        sums.update(dict.fromkeys(pair, loss))
    for node, total in sums.most_common(1):
        peers = sum(node in pair for pair in pairs)
        if peers > 1 and total > OUTWEIGHS * (sum(pairs.values()) - total):
            return LossyHost(node, total >= HEAVY * peers)
    return NOBODY
