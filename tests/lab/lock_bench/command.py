"""The rows of ``python -m tests.lab.lock_bench``, and what measures them."""

from __future__ import annotations

from collections.abc import Container, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.lab.lock_bench import overview
from tests.lab.lock_bench.answers import ANSWER, answers
from tests.lab.lock_bench.busy import busy_threads
from tests.lab.lock_bench.contention import CONTENDED, RIVALS, contention
from tests.lab.lock_bench.crowded_semaphore import SEMAPHORE, crowded_semaphore
from tests.lab.lock_bench.failover import outages
from tests.lab.lock_bench.faults import lossy_host
from tests.lab.lock_bench.faults.heavy_loss import HEAVY_LOSS, heavy_loss
from tests.lab.lock_bench.faults.loss import LOSS, loss
from tests.lab.lock_bench.faults.waits import BYSTANDER, waits
from tests.lab.lock_bench.growth import growth
from tests.lab.lock_bench.load.command import LOAD, load
from tests.lab.lock_bench.locking import Locking
from tests.lab.lock_bench.matrix import matrix
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.memory import memory
from tests.lab.lock_bench.overload.phases import OVERLOAD, PEER, overload
from tests.lab.lock_bench.peers.services import ETCD, PEERS, TLS_PEERS, absent_peers
from tests.lab.lock_bench.pingpong import pingpong
from tests.lab.lock_bench.remote import CLIENTS, clients, remote
from tests.lab.lock_bench.scale import recovery
from tests.lab.lock_bench.simulated.command import SIMULATED_WHATS, simulated
from tests.lab.ring_bench.command import report
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row
from vsync.errors import VsyncError
from vsync.transport.config import TransportConfig

PAIRS = ("lock-private", "lock-cached", "lock-shared", "lock-multi")  #: rows with other lock services as peers
#: Rows with one transport. Those of "busy-thread", "matrix" and "growth" are of lock-private and lock-shared.
OTHERS = (
    (contention, (CONTENDED,)),
    (crowded_semaphore, (SEMAPHORE,)),
    (overload, (OVERLOAD,)),
    (waits, (BYSTANDER,)),
    (answers, (ANSWER,)),
    (pingpong, ("bast-pingpong",)),
    (busy_threads, ("busy-thread",)),
    (matrix, ("matrix",)),
    (growth, ("growth",)),
    (memory, ("memory",)),
    (remote, ("remote",)),
    (clients, (CLIENTS,)),
    (recovery, ("recovery",)),
    (outages, ("kill-to-grant", "join-pause")),
)
LOSSES = (LOSS, HEAVY_LOSS)  #: rows that need network namespaces
ALL = "all"
#: Rows, and the other lock services that they are compared with.
COMPARED = (
    ((*PAIRS, *overview.WITH_PEERS), PEERS),
    ((CONTENDED,), RIVALS),
    ((BYSTANDER, LOSS), (ETCD,)),
    ((CLIENTS,), TLS_PEERS),
    ((OVERLOAD,), (PEER,)),
)
WHATS = (*PAIRS, *overview.WHATS, *(what for _, whats in OTHERS for what in whats), *LOSSES, *SIMULATED_WHATS, ALL)


def locking(options: Options, plot: Path | None, as_json: bool, tell: Tell) -> int:
    """Measure and print the rows. Return the exit code. Raises ``VsyncError``."""
    if any(what.startswith(LOAD) for what in options.only):
        if plot is not None:
            raise VsyncError("--plot: the load table has no picture")
        return load(options, as_json, tell)
    everywhere = bool(options.transports) or options.full
    return report("locking", WHATS, options, partial(_measured, everywhere), plot, as_json, tell)


def _measured(everywhere: bool, options: Options, tell: Tell) -> tuple[Iterator[Row], dict[str, str]]:
    """Return the rows, which are measured as they are read, and what is not measured, and why."""
    if ALL in options.only:
        options = replace(options, only=())
    elif not options.only and not options.full:
        options = replace(options, only=(overview.OVERVIEW,))
    peers = [peer for whats, some in COMPARED if options.wants(*whats) for peer in some]
    absent = absent_peers(options.peers, peers)
    if options.wants(*LOSSES) and (why := lossy_host.missing()):
        absent |= {what: why for what in LOSSES if options.wants(what)}
    return _rows(everywhere, options, absent, tell), absent


def _rows(everywhere: bool, options: Options, absent: Container[str], tell: Tell) -> Iterator[Row]:
    """Yield the rows. Only ``PAIRS`` and ``LOSS`` have all transports, unless ``everywhere`` is true."""
    if options.wants(*PAIRS):
        for transport in options.transports:
            with Locking(Bench(transport, options, tell)) as bench:
                yield from bench.rows()
    for transport in options.transports if everywhere else (TransportConfig().kind,):
        for measure, whats in ((overview.overview, overview.WHATS), *OTHERS):
            if options.wants(*whats):
                yield from measure(Bench(transport, options, tell))
        if options.wants(HEAVY_LOSS) and HEAVY_LOSS not in absent:
            yield from heavy_loss(Bench(transport, options, tell))
    if options.wants(LOSS) and LOSS not in absent:
        yield from loss(options, tell)
    yield from simulated(options, tell)
