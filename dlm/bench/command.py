"""The ``dlm bench`` command: its rows, and what measures them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from dlm.bench import overview
from dlm.bench.busy import busy_threads
from dlm.bench.failover import outages
from dlm.bench.growth import growth
from dlm.bench.load.command import LOAD, load
from dlm.bench.locking import Locking
from dlm.bench.matrix import matrix
from dlm.bench.measuring import Bench
from dlm.bench.memory import memory
from dlm.bench.peers import absent_peers
from dlm.bench.pingpong import pingpong
from dlm.bench.remote import remote
from dlm.bench.scale import recovery
from vsync.bench.command import report
from vsync.bench.report.options import Options, Tell
from vsync.bench.report.rows import Row
from vsync.errors import VsyncError
from vsync.transport.config import TransportConfig

__all__ = ["WHATS", "locking"]

PAIRS = ("lock-private", "lock-cached", "lock-shared", "lock-multi")  #: rows with other lock services as peers
#: The rows with a floor as peer. Those of "busy-thread", "matrix" and "growth" are of lock-private and lock-shared.
OTHERS = (
    (pingpong, ("bast-pingpong",)),
    (busy_threads, ("busy-thread",)),
    (matrix, ("matrix",)),
    (growth, ("growth",)),
    (memory, ("memory",)),
    (remote, ("remote",)),
    (recovery, ("recovery",)),
    (outages, ("kill-to-grant", "join-pause")),
)
ALL = "all"
WHATS = (*PAIRS, *overview.WHATS, *(what for _, whats in OTHERS for what in whats), ALL)


def locking(options: Options, plot: Path | None, as_json: bool, tell: Tell) -> int:
    """Run ``dlm bench``. Return the exit code. Raises ``VsyncError``."""
    if any(what.startswith(LOAD) for what in options.only):
        if plot is not None:
            raise VsyncError("--plot: the load table has no picture")
        return load(options, as_json, tell)
    everywhere = bool(options.transports) or options.full
    return report("locking", WHATS, options, partial(_measured, everywhere), plot, as_json, tell)


def _measured(everywhere: bool, options: Options, tell: Tell) -> tuple[Iterator[Row], dict[str, str]]:
    """Return the rows, which are measured as they are read, and which peers are not measured, and why."""
    if ALL in options.only:
        options = replace(options, only=())
    elif not options.only and not options.full:
        options = replace(options, only=(overview.OVERVIEW,))
    absent = absent_peers(options.peers) if options.wants(*PAIRS, *overview.WHATS) else {}
    return _rows(everywhere, options, tell), absent


def _rows(everywhere: bool, options: Options, tell: Tell) -> Iterator[Row]:
    """Yield the rows. Only ``PAIRS`` are measured with all transports, unless ``everywhere`` is true."""
    if options.wants(*PAIRS):
        for transport in options.transports:
            with Locking(Bench(transport, options, tell)) as bench:
                yield from bench.rows()
    for transport in options.transports if everywhere else (TransportConfig().kind,):
        for measure, whats in ((overview.overview, overview.WHATS), *OTHERS):
            if options.wants(*whats):
                yield from measure(Bench(transport, options, tell))
