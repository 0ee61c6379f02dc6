"""A simulated cluster with lock managers, and clients that a test drives."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from dlm.protocol.modes import EX
from tests.lab.locks.simulated_clients import Client, Handle, Operation
from tests.lab.locks.workload import LockOptions, LockPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet, scaled
from vsync.types.views import Timing

IDLE = LockOptions(clients=0, names=1, interval=1_000_000, own=0.0, end=0.0, late=1, modes=(EX,))


class Stage:
    """A cluster of three with short timers and clients that do what the test says."""

    def __init__(
        self,
        seed: int = 1,
        drift_ppm: int = 0,
        timing: Timing | None = None,
        nodes: int = 3,
        habits: LockOptions = IDLE,
        leases: tuple[int, ...] = (),
    ) -> None:
        self.locks = LockPlugin(seed, habits)
        options = replace(quiet(seed, nodes, timing or scaled(0.2)), drift_ppm=drift_ppm, leases=leases)
        self.cluster = SimCluster(options=options, plugins=[self.locks])
        self.cluster.__enter__()
        self.cluster.settle()

    def client(self, node: int) -> Client:
        return self.locks.connect(self.cluster[node])

    def holding(self, node: int, name: bytes = b"r", mode: int = EX) -> tuple[Client, Handle]:
        """A client of this node that has been granted the lock."""
        client = self.client(node)
        return client, self.granted(self.locks.lock(client, name, mode))

    def until(self, condition: object, within: float = 5.0) -> None:
        self.cluster.run_until(condition, within)  # type: ignore[arg-type]

    def answered(self, operation: Operation, within: float = 5.0) -> Operation:
        """Wait for the one answer."""
        self.until(lambda: operation.ok is not None, within)
        return operation

    def granted(self, operation: Operation, within: float = 5.0) -> Handle:
        """Wait for a grant."""
        assert self.answered(operation, within).ok, operation.data
        return operation.handle

    def in_some_order(self, operations: list[Operation]) -> Iterator[Operation]:
        """Each of these as it is granted; the caller releases it before it asks for the next."""
        waiting = list(operations)
        while waiting:
            self.until(lambda: any(o.ok for o in waiting))
            done = next(o for o in waiting if o.ok)
            waiting.remove(done)
            yield done

    def end(self) -> None:
        """Everybody back, everything released: all tables equal, no ghost."""
        self.cluster.heal()
        self.until(lambda: not any(node.leaving for node in self.cluster.nodes.values()))
        for node in self.cluster.nodes.values():
            node.resume()
            node.start()
        self.locks.settle(self.cluster)
        self.cluster.settle()
        self.locks.finish(self.cluster)
