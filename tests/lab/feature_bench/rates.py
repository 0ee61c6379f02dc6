"""Measures the rows of ``loads``: starts the servers and programs of each system, and lets them take turns."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from tests.lab.feature_bench import programs
from tests.lab.feature_bench.callers import Record
from tests.lab.feature_bench.loads import LOADS, PROGRAMS, Load
from tests.lab.feature_bench.results import (
    ASYNCIO,
    BASE,
    EMBEDDED,
    ETCD,
    PEERS,
    RATE,
    REMOTE,
    ZOOKEEPER,
    Line,
    Options,
    lines,
    rates_in_turns,
)
from tests.lab.lock_bench.compare.checkout import OWN_TREE, CheckoutCluster, library_of
from tests.lab.lock_bench.pairs import sent_by
from tests.lab.lock_bench.peers.services import Server
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.report.rows import Sample
from tests.lab.ring_bench.worker_processes import Job, Workers, cpu_s
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster

WARM_UP = Load("lock", callers=15)
JAVA_WARM_UP = 15  #: times as long, because Java compiles its code meanwhile
LEAD_IN = 0.15  #: the share of a turn that is added before it, and not counted

_turn_numbers = itertools.count()


class System:
    """The programs of one system. Their servers are either ``cluster`` or ``server``, or are embedded."""

    def __init__(self, workers: Workers, cluster: LocalCluster | None = None, server: Server | None = None) -> None:
        self._workers, self._cluster = workers, cluster
        self._pids = [node.pid for node in cluster.nodes] if cluster else server.pids if server else []

    def turn(self, load: Load, seconds: float) -> Sample:
        """Return the rate, which is 0 if the system has no recipe. Raises ``VsyncError``."""
        name = f"turn{next(_turn_numbers)}"
        for index in range(PROGRAMS):
            if not self._workers.ask(index, "begin", load, name, index == 1):
                return Sample(0)
        for index in range(PROGRAMS):
            callers = len(range(index, load.callers, load.programs)) if index < load.programs else 0
            self._workers.ask(index, "prepare", callers)
        messages, cpu = self._messages(), self._cpu_s()
        start = time.monotonic() + 0.01 + load.callers * 0.0002  # all callers have woken up by then
        counted = start if load.repeats else start + load.hold_s + LEAD_IN * seconds * load.length
        end = counted + seconds * load.length
        records: list[Record] = self._workers.each("run", start, end)
        cpu, messages = self._cpu_s() - cpu, self._messages() - messages
        self._workers.each("end")
        check(load, records)
        times = [at for record in records for at in record.finished]
        if load.repeats or not any(counted <= at <= end for at in times):
            counted, end = start, max(times)
        rate = sum(counted <= at <= end for at in times) * load.weight / (end - counted)
        total = len(times) * load.weight
        return Sample(rate, cpu_us=cpu * 1e6 / total, messages=messages / total if self._cluster else None)

    def _cpu_s(self) -> float:
        return self._workers.cpu_s() + sum(map(cpu_s, self._pids))

    def _messages(self) -> int:
        if self._cluster is None:
            return 0
        return sum(sent_by(status) for status in map(self._cluster.status, self._cluster.names) if status)


def check(load: Load, records: Sequence[Record]) -> None:
    """Raise ``VsyncError`` if a recipe was fast because it was wrong."""
    steps = sorted(step for each in records for began, ended in each.holds for step in ((began, 1), (ended, -1)))
    holders = max(itertools.accumulate(change for _, change in steps), default=0)
    if 0 < load.holders < holders:
        raise VsyncError(f"{load.recipe} had {holders} holders at the same time, but allows {load.holders}")
    numbers = [number for record in records for number in record.numbers]
    if len(set(numbers)) < len(numbers):
        raise VsyncError("a counter has returned a number twice")


def rates(options: Options) -> Iterator[Line]:
    """Yield the lines of the selected loads. Raises ``VsyncError``."""
    for durable, directory in (False, options.memory), (True, options.disk):
        loads = {row: load for row, load in LOADS.items() if load.durable == durable and options.wants(row)}
        if not loads:
            continue
        with data_in(directory), ExitStack() as stack:
            systems = dict(_start(stack, options))
            for name, system in systems.items():
                system.turn(WARM_UP, options.turn_s * (JAVA_WARM_UP if name == ZOOKEEPER else 1))
            for row, load in loads.items():
                entrants = {name: partial(system.turn, load, options.turn_s) for name, system in systems.items()}
                yield from lines(row, RATE, rates_in_turns(entrants, options.rounds))


@contextmanager
def data_in(directory: Path) -> Iterator[None]:
    """Let the servers that start in this block keep their data below ``directory``."""
    with patch("tempfile.tempdir", str(directory)):
        yield


def _start(stack: ExitStack, options: Options) -> Iterator[tuple[str, System]]:
    def workers(jobs: Iterator[Job]) -> Workers:
        return stack.enter_context(Workers(jobs))

    for name in options.systems:
        if name in PEERS:
            server = stack.enter_context(Server(PEERS[name]))
            body = programs.as_etcd if name == ETCD else programs.as_zookeeper
            yield name, System(workers((body, (server.ports,)) for _ in range(PROGRAMS)), server=server)
        elif name == EMBEDDED:
            files = stack.enter_context(closing(LocalCluster(PROGRAMS)))
            yield name, System(workers((programs.as_node, (node.config,)) for node in files.nodes))
        else:
            # Each interface has its own daemons, so that the names and sessions of another cannot slow it down.
            tree = options.base if name == BASE and options.base else OWN_TREE
            cluster = CheckoutCluster(tree)
            address = RemoteAccess(cluster).url if name == REMOTE else None
            stack.enter_context(cluster)
            stack.enter_context(library_of(tree))
            urls = [address(node.name) if address else node.url for node in cluster.nodes]
            yield name, System(workers((programs.as_client, (url, name == ASYNCIO)) for url in urls), cluster)
