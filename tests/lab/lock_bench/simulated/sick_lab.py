"""A ``Lab`` whose hosts can pause, write slowly and have bad ports, and which watches their leases."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random
from typing import Any

from tests.lab.lock_bench.simulated.host import Host
from tests.lab.lock_bench.simulated.lab import MS, Lab
from tests.lab.ring.simulator.sick_ports import Link, SickPorts
from vsync.types.timing import Timing
from vsync.types.views import ClusterConfig

Steps = Iterator[int]  #: yields how many µs it waits
DELAY, WRITE, RESEND = 250, 2 * MS, 50 * MS
PAYLOAD_BYTES = 1_300  #: about what a packet of ``udp`` holds


class WatchedHost(Host):
    """After ``watch`` it notes whether its locks were ever invalid."""

    def __init__(self, lab: Lab, config: ClusterConfig) -> None:
        super().__init__(lab, replace(config, packet_bytes=PAYLOAD_BYTES))
        self.write_us = WRITE
        self.after_input: Callable[[], None] = lambda: None
        self._lease: tuple[int, int] | None = None
        self._lapsed = False

    def watch(self) -> None:
        """Begin to watch the lease."""
        self._lease = self.locks.lease(0)

    def has_lapsed(self) -> bool:
        """True if an ordinary lock was suspended or lost."""
        self._check_lease()
        return self._lapsed

    def pause(self, span: int) -> None:
        """Handle no input for so long."""
        self._busy_until = max(self._busy_until, self._clock.now + span)

    def reform(self) -> None:
        """Begin a view change with the same members."""
        self.give(self.core.fire)
        self.core.reform("an operator's change")
        self.give(self.core.fire)

    def _check_lease(self) -> None:
        if self._lease is not None:
            (generation, deadline), self._lease = self._lease, self.locks.lease(0)
            self._lapsed |= generation != self._lease[0] or deadline <= self._clock.now

    def _step(self, method: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        self._lab.write_us = self.write_us
        super()._step(method, arguments)
        self._check_lease()
        self.after_input()

    def _wake(self, planned: int) -> None:
        """A daemon that continues reads its sockets before it looks at its timers."""
        if self._clock.now < self._busy_until:
            self._clock.at(self._busy_until + 1, self._wake, planned)
        else:
            super()._wake(planned)


class SickLab(Lab):
    """With an even seed lost packets stay lost, as with ``udp``. With an odd one they are repeated, as by TCP."""

    def __init__(self, nodes: int, answer: str, seed: int, timing: Timing) -> None:
        self.rng = Random(f"sickness/{seed}")
        self.watched: list[WatchedHost] = []
        self.broken_paths: list[set[int]] = []
        self._is_ready = False
        super().__init__(nodes, DELAY, answer, seed, timing)
        self.ports = SickPorts(self.clock, seed, self._forward)
        self.ports.resend_after = RESEND * (seed % 2)
        self._is_ready = True

    def _new_host(self, config: ClusterConfig) -> Host:
        self.watched.append(WatchedHost(self, config))
        return self.watched[-1]

    def play(self, steps: Steps) -> None:
        """Take these steps as time passes."""
        if (wait := next(steps, None)) is not None:
            self.clock.after(wait, self.play, steps)

    def carry(self, sender: int, receiver: int, packet: list[bytes], sent_at: int) -> None:
        """Pass each frame through the ports as they are when it is sent."""
        if not self._is_ready:
            super().carry(sender, receiver, packet, sent_at)
        elif {sender, receiver} not in self.broken_paths:
            for frame in packet:
                self.clock.at(sent_at, self.ports.send, (sender, receiver), frame)

    def _forward(self, link: Link, frame: bytes, delay: int) -> None:
        super().carry(*link, [frame], self.clock.now + delay)
