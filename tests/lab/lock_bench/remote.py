"""Remote clients, whose network is the loopback.

- ``remote``: what a session over TLS costs, compared with one over the Unix socket.
- ``clients``: the usual loads with both kinds of client, in turns with etcd and Redlock, which also use TLS.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import partial

import dlm
from tests.lab.lock_bench import contention, overview
from tests.lab.lock_bench.callers import MANY, by_time, callers_text, of_daemons, of_peer
from tests.lab.lock_bench.measuring import Bench, Daemons
from tests.lab.lock_bench.pairs import ENTITY, SPARSE, TIMEOUT_S
from tests.lab.lock_bench.peers.services import ETCD, TLS_PEERS, Server, present_peers
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row, Sample, sample
from tests.lab.ring_bench.worker_processes import cpu_s
from vsync.testing.local_cluster import LocalCluster

PAIRS, SESSIONS = 2000, 100  #: in one round
CLIENTS = "clients"
LOCAL, REMOTE = "vsyncd", "TLS"  #: the column ``via``
WAITERS = 12


def clients(bench: Bench) -> Iterator[Row]:
    """Yield the rows of ``clients``. Raises ``VsyncError``."""
    with ExitStack() as stack:
        bench.tell("the clusters are started")
        # Each kind has its own cluster, so that idle sessions of the other kind do not affect it.
        systems: dict[str, Daemons | Server] = {LOCAL: bench.cluster(stack), REMOTE: _remote_cluster(bench, stack)}
        for peer in present_peers(bench.options.peers, TLS_PEERS):
            bench.tell(f"{peer} is started")
            systems[f"{peer}, TLS"] = stack.enter_context(Server(peer, encrypted=True))
        yield from _uncontended(bench, systems)
        waiters = {
            name: partial(stack.enter_context(contention.Waiters(system)).measure, WAITERS, contention.TURN_S)
            for name, system in systems.items()
        }
        for warm_up in waiters.values():
            warm_up()
        yield from _rows(bench, "hand-overs", WAITERS, waiters)


def _remote_cluster(bench: Bench, stack: ExitStack) -> Daemons:
    cluster = LocalCluster(settings={"transport": bench.transport})
    access = RemoteAccess(cluster)
    stack.enter_context(cluster)
    observers = [stack.enter_context(closing(dlm.connect(node.url))) for node in cluster.nodes]
    return Daemons(cluster.nodes, observers, [access.url(name) for name in cluster.names])


def _uncontended(bench: Bench, systems: Mapping[str, Daemons | Server]) -> Iterator[Row]:
    with ExitStack() as stack:
        measures: dict[str, Callable[..., Sample]] = {}
        for name, system in systems.items():
            bench.tell(f"{name}: the callers are started")
            if isinstance(system, Daemons):
                callers = stack.enter_context(of_daemons(system, "bench", MANY))
                measures[name] = partial(callers.measure, daemons=system)
            elif system.peer != ETCD:  # etcd's own lock is the peer only where callers wait
                measures[name] = stack.enter_context(of_peer(system, MANY)).measure
        for name, measure in measures.items():
            bench.tell(f"{name} is warmed up")
            measure(ENTITY, overview.WARM_S)
        for way, count in ((ENTITY, MANY), (ENTITY, 1), (SPARSE, 3)):
            entrants = {name: partial(each, way, overview.TURN_S, range(count)) for name, each in measures.items()}
            yield from _rows(bench, way, count, entrants)


def _rows(bench: Bench, case: str, callers: int, entrants: Mapping[str, Measure]) -> Iterator[Row]:
    """Measure one load in turns, and compare both kinds of client with each peer."""
    unit = "1/s"
    if case == SPARSE:
        entrants, unit = {name: by_time(measure) for name, measure in entrants.items()}, "us"
    found = bench.contest(callers_text(case, callers), entrants)
    ours = {via: found.pop(via) for via in (LOCAL, REMOTE)}
    for via, own in ours.items():
        yield from bench.rows(CLIENTS, case, own, found, unit=unit, via=via, callers=callers)


def remote(bench: Bench) -> Iterator[Row]:
    """Yield the rows of ``remote``. Raises ``VsyncError``."""
    cluster = LocalCluster(settings={"transport": bench.transport})
    urls = {"remote": RemoteAccess(cluster).url("a"), "local": cluster["a"].url}
    cases = {"lock and release": partial(_pairs, False), "the same, cache=True": partial(_pairs, True)}
    with cluster:
        for case, measure in (cases | {"connect and close": partial(_sessions)}).items():
            entrants = {name: partial(measure, url, cluster["a"].pid) for name, url in urls.items()}
            found = bench.contest(f"remote, {case}", entrants)
            yield from bench.rows("remote", case, found.pop("remote"), found, via=REMOTE, callers=1)


def _pairs(cache: bool, url: str, daemon: int) -> Sample:
    with dlm.connect(url) as locks:
        return _timed(lambda: locks.acquire("x", timeout=TIMEOUT_S, cache=cache).release(), PAIRS, daemon)


def _sessions(url: str, daemon: int) -> Sample:
    return _timed(lambda: dlm.connect(url).close(), SESSIONS, daemon)


def _timed(operation: Callable[[], object], count: int, daemon: int) -> Sample:
    operation()
    times, cpu = [], time.process_time() + cpu_s(daemon)
    for _ in range(count):
        began = time.perf_counter()
        operation()
        times.append((time.perf_counter() - began) * 1e6)
    cpu = time.process_time() + cpu_s(daemon) - cpu
    return sample(times, count * 1e6 / sum(times), cpu_us=cpu * 1e6 / count)
