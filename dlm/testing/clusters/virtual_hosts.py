"""The hosts of a ``MemoryCluster``, and the network between them."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable
from typing import Any, Protocol

from dlm.testing.clusters.cluster import LOG_LINES
from vsync.config.plugins import load_services
from vsync.core.core import Core
from vsync.helpers.text import one_line
from vsync.ring.outputs import LogEvent
from vsync.runtime.loop.outputs import DEBUG, EventLevels
from vsync.testing.observations import Noted
from vsync.testing.virtual_node import Scheduler, VirtualNode
from vsync.types.views import ClusterConfig

HOP_US = 50  #: from node to node. What is due so soon happens immediately, also while the clock is frozen
SECOND = 1_000_000


class Clients(Protocol):
    """What connects the processes of the hosts to their clients."""

    def started(self, node: VirtualNode) -> None: ...
    def stopped(self, node: VirtualNode) -> None: ...
    def send(self, node: VirtualNode, output: Any) -> None: ...


class Network:
    """Loses no frame, except between the sides of a partition."""

    def __init__(self, start_seq: int) -> None:
        self.start_seq = start_seq  #: ring numbers begin above it
        self.scheduler = Scheduler()
        self.hosts: dict[int, Host] = {}
        self._sides: dict[int, int] = {}

    def partition(self, sides: Iterable[Iterable[int]]) -> None:
        """Replace the partition. The sides contain all nodes."""
        self._sides = {node: index for index, side in enumerate(sides) for node in side}

    def connected(self, one: int, other: int) -> bool:
        return self._sides.get(one) == self._sides.get(other)

    def send(self, src: int, dst: int, frame: bytes) -> None:
        if dst in self.hosts and self.connected(src, dst):
            self.scheduler.after(HOP_US, self.hosts[dst].receive, src, frame)


class Host(VirtualNode):
    """Runs the services of a daemon."""

    def __init__(self, network: Network, config: ClusterConfig, clients: Clients) -> None:
        super().__init__(network.scheduler, config, declared_new=True, offset=1_000 * config.node * SECOND)
        self.log: deque[str] = deque(maxlen=LOG_LINES)  #: the end of what the daemon would log
        self._network, self._clients = network, clients
        network.hosts[self.id] = self

    def start(self) -> None:
        if not self.up:
            super().start()
            self._clients.started(self)

    def wall_clock(self) -> int:
        """No disk is ever lost, so ring numbers need not follow the clock, which a test may move by years."""
        return self._network.start_seq + self.scheduler.skipped_rings

    def _new_core(self, config: ClusterConfig, start_seq: int) -> Core:
        return Core(config, self.incarnation, load_services(config), self.disk, start_seq, owner=os.getuid())

    def _send(self, to: tuple[int, ...], frame: bytes) -> None:
        for node in to:
            self._network.send(self.id, node, frame)

    def _log(self, event: LogEvent) -> None:
        if EventLevels(self.core.services).of(event) != DEBUG:
            text = Noted(self.me, event.name, event.fields).text()
            self.log.append(f"{self.scheduler.now / SECOND:.3f} s  {one_line(text)}")

    def _to_session(self, output: Any) -> None:
        self._clients.send(self, output)

    def _end(self, how: str) -> None:
        super()._end(how)
        self._clients.stopped(self)
