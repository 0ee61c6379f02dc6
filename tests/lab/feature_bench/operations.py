"""The rows that an operator waits for: commands, a large table, and the restart of a node. All are times."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import dlm
from tests.lab.feature_bench.callers import WAIT_S
from tests.lab.feature_bench.results import BASE, ETCD, PEERS, THREADS, TIME, TLS, Line, Options, lines
from tests.lab.feature_bench.servers import data_in
from tests.lab.feature_bench.table_programs import as_dlm_user, as_etcd_user
from tests.lab.lock_bench.compare.checkout import OWN_TREE, CheckoutCluster, library_of
from tests.lab.lock_bench.peers.etcd import Etcd as Member
from tests.lab.lock_bench.peers.etcd_grpc import leader
from tests.lab.lock_bench.peers.services import Server
from tests.lab.ring_bench.report.rounds import take_turns
from tests.lab.ring_bench.report.rows import Sample, sample
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError

COMMANDS = "command-ls", "command-status", "command-run"
FILL, LIST, RESTART, BYSTANDER = LARGE = "table-fill", "table-ls", "restart", "restart-bystander"
ROWS = *COMMANDS, *LARGE
COMMAND_RUNS = 3  #: for each round, because they are short
HOLDER, LOCKER = 0, 1  #: the programs of a system


class Operated(ABC):
    """Servers of which one restarts. Programs and commands use the others."""

    workers: Workers
    commands: dict[str, list[str]]
    environment: dict[str, str] | None = None

    def command(self, row: str) -> Sample:
        """Time a command, from the start of its process to its exit."""
        began = time.monotonic()
        done = subprocess.run(
            self.commands[row], env=self.environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False
        )
        if done.returncode:
            raise VsyncError(f"{row} has failed: {done.stderr.decode(errors='replace')}")
        return _since(began)

    def fill(self, count: int, parts: int) -> Sample:
        """Take a part of the locks. Return the time for all of them at this rate."""
        began = time.monotonic()
        self.workers.ask(HOLDER, "take", count // parts)
        return Sample(_since(began).value * parts)

    def restart(self, waits: list[Sample]) -> Sample:
        """Time a start until the first lock at that server. Add a bystander's 99th percentile to ``waits``."""
        self._stop()
        self.workers.ask(LOCKER, "start_locking")
        began = time.monotonic()
        self._start_and_lock()
        took = _since(began)
        p99_us = sample(self.workers.ask(LOCKER, "stop_locking")).p99_us
        assert p99_us is not None
        waits.append(Sample(p99_us / 1000))
        return took

    @abstractmethod
    def _stop(self) -> None: ...

    @abstractmethod
    def _start_and_lock(self) -> None: ...


class Checkout(Operated):
    """The daemons, library and commands of a source tree.

    The commands ask a node that is not the master of the large table's names, as an operator usually does.
    """

    def __init__(self, stack: ExitStack, tree: Path, nodes: int) -> None:
        self._cluster = cluster = CheckoutCluster(tree, nodes=nodes)
        stack.enter_context(cluster)
        stack.enter_context(library_of(tree))
        self.workers = stack.enter_context(Workers((as_dlm_user, (node.url,)) for node in cluster.nodes[:2]))
        self.environment = os.environ | {"PYTHONPATH": str(cluster.tree)}
        locks, ring = ([sys.executable, "-P", "-m", name, "-u", cluster["b"].url] for name in ("dlm", "vsync"))
        listing, job = [*locks, "ls"], [*locks, "run", "job", "--", "true"]
        self.commands = dict(zip((*COMMANDS, LIST), (listing, [*ring, "status"], job, listing), strict=True))

    def _stop(self) -> None:
        self._cluster.leave("c")

    def _start_and_lock(self) -> None:
        self._cluster.restart("c")
        self._cluster.wait(lambda: self._cluster.status("c") is not None, "node c has not started")
        with dlm.Client(self._cluster["c"].url, patience=None) as locks:
            locks.acquire(f"first/{time.monotonic()}", timeout=WAIT_S).release(wait=True)


class Etcd(Operated):
    """etcd and ``etcdctl``. A follower restarts, and reads the table from its own files."""

    def __init__(self, stack: ExitStack, nodes: int) -> None:
        if shutil.which("etcdctl") is None:
            raise VsyncError("etcdctl is not installed (package etcd-client)")
        self._server = stack.enter_context(Server(ETCD, nodes=nodes))
        port = leader(self._server.ports)
        self._follower = next(each for each in self._server.ports if each != port)
        self.workers = stack.enter_context(Workers([(as_etcd_user, ([port],))] * 2))
        control = ["etcdctl", f"--endpoints=127.0.0.1:{port}", f"--command-timeout={WAIT_S}s"]
        listing, status = [*control, "get", "--prefix", "orders/"], [*control, "endpoint", "status", "--cluster"]
        job = [*control, "lock", "job", "true"]
        self.commands = dict(zip((*COMMANDS, LIST), (listing, status, job, listing), strict=True))

    def _stop(self) -> None:
        self._server.stop(self._follower, signal.SIGTERM)

    def _start_and_lock(self) -> None:
        self._server.start(self._follower)
        with closing(Member(("127.0.0.1", self._follower))) as member:
            member.acquire("first").release()


def operations(options: Options) -> Iterator[Line]:
    """Yield the lines of the selected rows. Raises ``VsyncError``."""
    wanted = [row for row in ROWS if options.wants(row, row in COMMANDS)]
    if not wanted:
        return
    with ExitStack() as stack:
        systems = dict(_start(stack, options))

        def measure(row: str, turn: Callable[[str], Sample], rounds: int = options.rounds) -> list[Line]:
            found = take_turns({name: partial(turn, name) for name in systems}, rounds)
            return list(lines(row, TIME, found)) if row in wanted else []

        def command(row: str, name: str) -> Sample:
            return systems[name].command(row)

        for row in (row for row in wanted if row in COMMANDS):
            measure(row, partial(command, row), 1)  # compiles the bytecode
            yield from measure(row, partial(command, row), options.rounds * COMMAND_RUNS)
        if any(row in LARGE for row in wanted):
            yield from measure(FILL, lambda name: systems[name].fill(options.names, options.rounds))
        if LIST in wanted:
            yield from measure(LIST, partial(command, LIST))
        if RESTART in wanted or BYSTANDER in wanted:
            waits: dict[str, list[Sample]] = {name: [] for name in systems}
            yield from measure(RESTART, lambda name: systems[name].restart(waits[name]))
            yield from lines(BYSTANDER, TIME, waits)


def _start(stack: ExitStack, options: Options) -> Iterator[tuple[str, Operated]]:
    for name, tree in (THREADS, OWN_TREE), (BASE, options.base):
        if tree:
            with data_in(options.directory(name)):
                yield name, Checkout(stack, tree, options.nodes)
    for name, peer in PEERS.items():
        if name in options.systems and peer.service == ETCD and peer.deployment != TLS:
            with data_in(options.directory(name)):
                yield name, Etcd(stack, options.nodes)


def _since(began: float) -> Sample:
    return Sample((time.monotonic() - began) * 1000)
