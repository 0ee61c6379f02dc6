"""Clusters of three nodes whose processes a bench hurts: ours and etcd. Nodes have the numbers 0 to 2."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from tests.lab.lock_bench.faults.bystander import Target
from tests.lab.lock_bench.lockers import until
from tests.lab.lock_bench.peers import etcd
from tests.lab.lock_bench.peers.etcd import Address, Etcd
from tests.lab.ring_bench.opened import Opened
from vsync.testing.local_cluster import LocalCluster, free_ports, start_child

NODES = range(3)
LOOPBACK = "127.0.0.1"
ANSWER_S = 1.0  #: after which a question to etcd is asked again


class System(Protocol):
    """What the faults need of a cluster."""

    def target(self, node: int) -> Target:
        """Return where a client of this node connects."""

    def process(self, node: int) -> subprocess.Popen[bytes]:
        """Return the present or last process of a node."""

    def start(self, node: int) -> None:
        """Start a node that does not run."""

    def settle(self, nodes: Sequence[int]) -> None:
        """Wait until these nodes work together. Raises ``VsyncError``."""


class Ours(Opened):
    """Daemons with the settings of ``vsync init``, and this ``answer``."""

    def __init__(self, transport: str, answer: str) -> None:
        self._transport = transport
        self._answer = answer

    def _open(self, stack: contextlib.ExitStack) -> None:
        self._cluster = LocalCluster(len(NODES), settings={"transport": self._transport}, answer=self._answer)
        stack.enter_context(self._cluster)

    def target(self, node: int) -> Target:
        return self._cluster.nodes[node].url

    def process(self, node: int) -> subprocess.Popen[bytes]:
        process = self._cluster.nodes[node].process
        assert process is not None
        return process

    def start(self, node: int) -> None:
        self._cluster.restart(self._cluster.names[node])

    def settle(self, nodes: Sequence[int]) -> None:
        self._cluster.wait_view(self._cluster.names[node] for node in nodes)


class EtcdCluster(Opened):
    """Members of etcd on the loopback, with its default timers."""

    def _open(self, stack: contextlib.ExitStack) -> None:
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vsync-peer-")))
        addresses = [(LOOPBACK, port) for port in free_ports(2 * len(NODES))]
        self._addresses = addresses[: len(NODES)]
        self._commands = etcd.commands(self._folder, self._addresses, addresses[len(NODES) :])
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        stack.callback(self._end)
        for node in NODES:
            self.start(node)
        self.settle(NODES)

    def target(self, node: int) -> Address:
        return self._addresses[node]

    def process(self, node: int) -> subprocess.Popen[bytes]:
        return self._processes[node]

    def start(self, node: int) -> None:
        self._processes[node] = start_child(self._commands[node], self._folder / "log")

    def settle(self, nodes: Sequence[int]) -> None:
        self.leader(nodes)

    def leader(self, nodes: Sequence[int] = NODES) -> int:
        """Wait until all of these members take writes and one of them leads. Return that one."""
        leaders: list[int] = []

        def elected() -> bool:
            leaders[:] = [node for node in nodes if self._leads(node)]
            return len(leaders) == 1

        until(elected, "etcd has no leader")
        return leaders[0]

    def _leads(self, node: int) -> bool:
        with contextlib.closing(Etcd(self._addresses[node], ANSWER_S)) as client:
            return client.leads()

    def _end(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()
