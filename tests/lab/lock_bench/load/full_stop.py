"""The rows of the load table about a graceful stop of all nodes. They have no bystander."""

from __future__ import annotations

import contextlib
import gc
import itertools
import os
import time
import tracemalloc
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import dlm
from dlm.protocol.restart_limits import MAX_KEPT_PER_SESSION
from dlm.table.copies.lease import stretched
from dlm.table.copies.saved_table import SavedTable, table_pieces
from dlm.table.table import Table
from tests.lab.lock_bench.fleet.programs import Programs
from tests.lab.lock_bench.load.watching import LoadRow
from tests.lab.lock_bench.lockers import WAIT_S, Holder
from tests.lab.lock_bench.measuring import Bench
from vsync.cluster.setup.service import STOP_S
from vsync.core.saved_state import stamp_and_content
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster
from vsync.types.settings import Settings

#: Each has the default, and the value with ``--full``.
KEPT = (10_000, 100_000)
HELD = ((2000,), (5000, 10_000, 20_000))
PROGRAMS = (3, 21)
SCALE = 10  #: ``KEPT`` is compared with a size that is this many times smaller.
KEEP_MS = Settings().timing.keep // 1000
LONG_KEEP_MS = 600_000  #: so that no lock expires during the measurement
GRACE_S = stretched(Settings().timing.lease) / 1e6


class _Cost(NamedTuple):
    cpu_s: float
    peak_bytes: int


def full_stop(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows for a table of locks that are already kept. Raises ``VsyncError``."""
    size, smaller = KEPT[bench.options.full], dict[str, _Cost]()
    for count in size // SCALE, size:
        cluster = LocalCluster(settings={"transport": bench.transport}, timing={"keep_ms": LONG_KEEP_MS})
        with cluster:
            yield _stop(cluster, count)
            file = _saved_files(cluster)[0].read_bytes()
            yield _start(cluster, count)
        for case, cost in _costs(file).items():
            row = LoadRow(case, count, cost.cpu_s, note=f"CPU time; peak memory {cost.peak_bytes / 1e6:.2f} MB")
            if (base := smaller.setdefault(case, cost)) is not cost:
                time_ratio, memory_ratio = cost.cpu_s / base.cpu_s, cost.peak_bytes / base.peak_bytes
                row.note += f"; {time_ratio:.1f} times the time, {memory_ratio:.1f} times the memory"
            yield row


def _stop(cluster: LocalCluster, count: int) -> LoadRow:
    """Take kept locks at all nodes, and measure the time from SIGTERM until the last daemon has exited."""
    sessions = max(len(cluster.nodes), -(-count // MAX_KEPT_PER_SESSION))
    with contextlib.ExitStack() as stack:
        nodes = itertools.islice(itertools.cycle(cluster.nodes), sessions)
        holders = [stack.enter_context(Holder(node.url)) for node in nodes]
        for index, holder in enumerate(holders):
            holder.lock_kept([f"kept/{number}" for number in range(index, count, sessions)])
        began = time.monotonic()
        cluster.leave_together(cluster.names)
        seconds = time.monotonic() - began
    megabytes = _saved_files(cluster)[0].stat().st_size / 1e6
    note = f"the stop timeout is {STOP_S:g} s; the file has {megabytes:.1f} MB"
    return LoadRow("all nodes: stop", count, seconds, note=note)


def _saved_files(cluster: LocalCluster) -> list[Path]:
    if found := sorted(cluster.folder.glob("*/dlm.saved")):
        return found
    raise VsyncError("no node has saved the lock table")


def _start(cluster: LocalCluster, count: int) -> LoadRow:
    """Start a quorum of nodes with files, and measure the time from the primary view to the first new grant."""
    with_file = [path.parent.name for path in _saved_files(cluster)]
    quorum = sorted(cluster.names, key=lambda name: name not in with_file)[: len(cluster.names) // 2 + 1]
    for name in quorum:
        cluster.restart(name)
    node = cluster[quorum[0]]
    cluster.wait(lambda: cluster.status(node.name) is not None, f"no reply from {node.name}")
    with dlm.connect(node.url) as locks, locks.lock("new", timeout=WAIT_S):
        granted = time.time()
    parked = (cluster.status(node.name) or {})["services"]["dlm"]["parked"]
    if parked != count:
        raise VsyncError(f"the table has {parked} of {count} locks after the restart")
    line = next(line for line in node.log.read_text().splitlines() if " dlm.table_restored " in line)
    seconds = granted - datetime.fromisoformat(line.split()[0]).timestamp()
    return LoadRow("all nodes: view to first grant", count, seconds, note=f"the grace period is {GRACE_S:.2f} s")


def _costs(file: bytes) -> dict[str, _Cost]:
    """Run the daemon's code in this process, where nothing else adds to its time and memory."""

    def load() -> Table:
        table = Table(1)
        for _ in SavedTable(stamp_and_content(file)[1]).load(table):
            pass
        return table

    def save() -> None:
        with open(os.devnull, "wb") as sink:
            sink.writelines(table_pieces(loaded, 0))

    loaded = load()
    return {"all nodes: save the table": _cost(save), "all nodes: load the table": _cost(load)}


def _cost(work: Callable[[], object]) -> _Cost:
    """The work runs twice, because tracing slows it down."""
    gc.collect()
    gc.freeze()  # the collector would otherwise scan the objects of the benchmark, too
    try:
        began = time.process_time()
        result = work()
        cpu_s = time.process_time() - began
        del result
        tracemalloc.start()
        work()
        return _Cost(cpu_s, tracemalloc.get_traced_memory()[1])
    finally:
        tracemalloc.stop()
        gc.unfreeze()


def full_restart(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows for local programs with default arguments, at the default keep time. Raises ``VsyncError``."""
    for count in HELD[bench.options.full]:
        cluster = LocalCluster(settings={"transport": bench.transport}, timing={"keep_ms": KEEP_MS})
        urls = [cluster.nodes[number % len(cluster.nodes)].url for number in range(PROGRAMS[bench.options.full])]
        programs = Programs(urls, count)
        with cluster, programs:
            programs.acquire()
            stop_s, seconds = programs.restart(cluster, *cluster.names)
            note = f"{programs.count_lost()} of {count} locks lost; the stop took {stop_s:.2f} s"
            note += f"; {programs.count_interrupted()} were interrupted"
        yield LoadRow(f"all nodes: locks of {len(urls)} programs", count, seconds, note=note)
