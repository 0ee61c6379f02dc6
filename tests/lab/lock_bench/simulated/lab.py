"""A cluster under a virtual clock, for measuring. All times are in µs."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from random import Random

from tests.lab.lock_bench.simulated.host import Host
from vsync.errors import VsyncError
from vsync.testing.virtual_node import Scheduler
from vsync.types.timing import Timing
from vsync.types.views import ClusterConfig, Peer

MS, S = 1000, 1_000_000
JITTER = 0.05  #: share by which the delay of a packet differs at most
PATIENCE = 60 * S
LOOK = MS  #: between two looks at a condition


class Lab:
    """So many hosts in one view and ready to grant. A packet takes ``delay``, one way.

    Links keep the order of their packets. What they lose is lost, as with ``udp``.
    """

    def __init__(
        self, nodes: int, delay: int, answer: str = "delivery", seed: int = 0, timing: Timing | None = None
    ) -> None:
        self.clock = Scheduler()
        self.clock.now = S
        self.delay = delay
        self.write_us = 0  #: the time of a write to disk
        self.counts_cpu = False  #: a host is busy for the CPU time that its core really takes
        self.last_host: Host | None = None  #: whose CPU time was counted last
        self.loss: dict[int, float] = {}  #: by node: the share of its packets that is lost, in both directions
        self.numbers = itertools.count(1)  #: for sessions and new names
        self._chance = Random(f"network/{seed}")
        self._last_arrival: dict[tuple[int, int], int] = {}
        timing = timing or Timing(keep=0)
        peers = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{7000 + node}",), 1) for node in range(1, nodes + 1))
        sections = {"dlm": {"lockspace": {"default": {"answer": answer}}}}
        configs = (
            ClusterConfig("lab", peer.node, peers, timing, sections=sections, answer="delivery") for peer in peers
        )
        self.hosts = [self._new_host(config) for config in configs]
        for host in self.hosts:
            host.start()
        self.wait(self.agreed, f"{nodes} nodes form no view")
        self.run(timing.lease + timing.token)  # the grace period of a start

    def _new_host(self, config: ClusterConfig) -> Host:
        return Host(self, config)

    def new_name(self) -> bytes:
        """Return a name that was never used."""
        return b"new/%d" % next(self.numbers)

    def carry(self, sender: int, receiver: int, packet: list[bytes], sent_at: int) -> None:
        """Bring a packet to its receiver, unless it is lost."""
        if self._chance.random() < self.loss.get(sender, 0) + self.loss.get(receiver, 0):
            return
        arrival = sent_at + round(self.delay * self._chance.uniform(1 - JITTER, 1 + JITTER))
        arrival = self._last_arrival[sender, receiver] = max(arrival, self._last_arrival.get((sender, receiver), 0))
        self.clock.at(arrival, self.hosts[receiver - 1].receive, packet)

    def kill(self, victim: Host) -> None:
        """``kill -9``. The others know it when a connection is reset and the next one is refused."""
        victim.kill()
        for host in self.hosts:
            self.clock.after(3 * self.delay, host.give, host.core.peer_gone, victim.id, "reset, then refused")

    def agreed(self) -> bool:
        """True if all hosts that are up have one primary view of just them."""
        up = [host for host in self.hosts if host.up]
        nodes = tuple(host.id for host in up)
        views = (host.core.view if host.core.in_view() else None for host in up)
        return all(view is not None and view.primary and view.nodes == nodes for view in views)

    def run(self, span: int) -> None:
        """Let so much time pass."""
        end = self.clock.now + span
        while self.clock.step(end):
            pass

    def reaches(self, condition: Callable[[], object], span: int) -> bool:
        """Run until the condition holds, for ``span`` at most. Return whether it does."""
        end = self.clock.now + span
        while not condition():
            if self.clock.now >= end:
                return False
            self.run(LOOK)
        return True

    def wait(self, condition: Callable[[], object], failure: str) -> None:
        """Run until the condition holds. Raises ``VsyncError`` if it takes too long."""
        if not self.reaches(condition, PATIENCE):
            raise VsyncError(f"{failure} within {PATIENCE // S} simulated seconds")
