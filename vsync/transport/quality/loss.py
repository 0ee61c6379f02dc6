"""Measure the loss on a path, and find the host that causes it. Pure.

No packet is sent for this. With ``udp`` the receiver sees gaps in the numbers of datagrams, and with ``zmq`` the
sender's kernel counts what TCP had to repeat. A slow or stopped process causes neither.
"""

from __future__ import annotations

from collections import deque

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
