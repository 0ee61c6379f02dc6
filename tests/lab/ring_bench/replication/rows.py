"""What ``ring_bench replication`` measures. The clusters are on the loopback, and all sync to the same disk."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from tests.lab.ring_bench.replication import backups
from tests.lab.ring_bench.replication.backups import Figures, ring_number
from tests.lab.ring_bench.replication.members import LOCK_PAUSE_S, WAIT_S, as_locker, as_member
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row, Sample, middle, rows_of, sample
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster

WHATS = ("dict-writes", "dict-load", "dict-catch-up", "backup")
NODES = 3
SECONDS = 1.0  #: of one measurement
UNDER_WAY = 2000
SIZES = (10_000_000, 100_000_000)  #: of states; the others are compared with the first
BACKUP_SIZES = (100_000_000, 1_000_000_000)  #: of all states, likewise
IDLE_S = 3.0  #: for which locks are timed before a node catches up


def run(options: Options, tell: Tell) -> tuple[Iterable[Row], dict[str, str]]:
    """Return the rows as they are measured, and no absent peers."""
    return _rows(options, tell), {}


def _rows(options: Options, tell: Tell) -> Iterator[Row]:
    for transport in options.transports:
        if options.wants("dict-writes"):
            yield from _writes(transport, options.rounds)
        for what, measure in ("dict-load", _load), ("dict-catch-up", _catch_up):
            if options.wants(what):
                yield from _large(what, measure, SIZES, transport, options.rounds, tell)
        if "backup" in options.only:  # it takes minutes, and 5 GB of the disk
            yield from _large("backup", _backup, BACKUP_SIZES, transport, options.rounds, tell)


def _cluster(transport: str) -> LocalCluster:
    return LocalCluster(NODES, settings={"transport": transport})


def _writes(transport: str, rounds: int) -> list[Row]:
    """One program keeps many writes in flight."""
    with _cluster(transport) as cluster, Workers([(as_member, (cluster.nodes[0].url,))]) as workers:
        workers.ask(0, "join")
        rates = [Sample(workers.ask(0, "submitted", UNDER_WAY, SECONDS)) for _ in range(rounds)]
    row = _row("dict-writes", f"{UNDER_WAY} under way", transport, 64, "1/s") | {"callers": 1}
    return rows_of(row, middle(rates), {})


def _large(
    what: str, measure: Callable[[str, int], Figures], sizes: Sequence[int], transport: str, rounds: int, tell: Tell
) -> Iterator[Row]:
    medians: dict[int, dict[tuple[str, str], Sample]] = {}
    for size in sizes:
        tell(f"{transport}, {what}: {size // 10**6} MB")
        runs = [measure(transport, size) for _ in range(rounds)]
        medians[size] = {case: middle([Sample(each[case]) for each in runs]) for case in runs[0]}
        medians[size] |= {case: Sample(sum(each[case] for each in runs)) for case in runs[0] if case[1] == "count"}
        for (case, unit), own in medians[size].items():
            smallest = {f"{sizes[0] // 10**6} MB": medians[sizes[0]][case, unit]} if size != sizes[0] else {}
            yield from rows_of(_row(what, case, transport, size, unit), own, smallest)


def _load(transport: str, size: int) -> Figures:
    """A new member at another node loads the state while the first one writes."""
    with _cluster(transport) as cluster, Workers((as_member, (node.url,)) for node in cluster.nodes[:2]) as workers:
        workers.ask(0, "join")
        workers.ask(0, "fill", size)
        before = ring_number(cluster)
        workers.ask(0, "begin", "write")
        seconds, memory = workers.ask(1, "join")
        times = workers.ask(0, "end")
        views = ring_number(cluster) - before
    return {
        ("time", "s"): seconds, ("memory of the joiner", "MB"): memory / 1e6, ("view changes", "count"): views,
        ("writes meanwhile", "1/s"): len(times) / seconds, ("longest write", "ms"): max(times) / 1000,
    }  # fmt: skip


def _catch_up(transport: str, size: int) -> Figures:
    """A node was stopped while the state was written. Locks are timed from the view in which it has returned."""
    with _cluster(transport) as cluster:
        first, second, late = cluster.nodes
        cluster.leave(late.name)
        with Workers([(as_member, (first.url,)), (as_locker, (first.url, second.url))]) as workers:
            workers.ask(0, "join")
            workers.ask(0, "fill", size)
            workers.ask(0, "close")
            cluster.restart(late.name)
            cluster.wait_view(cluster.names)
            before, began = ring_number(cluster), time.monotonic()
            workers.ask(1, "begin", "lock", LOCK_PAUSE_S)
            while _lacks_copy(cluster.status(late.name)):
                if time.monotonic() > began + WAIT_S:
                    raise VsyncError(f"node {late.name} has not caught up within {WAIT_S:g} s")
                time.sleep(0.1)
            seconds = time.monotonic() - began
            busy, views = sample(workers.ask(1, "end") or [0]), ring_number(cluster) - before
            workers.ask(1, "begin", "lock", LOCK_PAUSE_S)
            time.sleep(max(seconds, IDLE_S))
            idle = sample(workers.ask(1, "end"))
    assert busy.p99_us is not None
    assert idle.p99_us
    return {
        ("time", "s"): seconds, ("view changes", "count"): views, ("p99 of a lock", "ms"): busy.p99_us / 1000,
        ("p99 of a lock, to that afterwards", "ratio"): busy.p99_us / idle.p99_us,
    }  # fmt: skip


def _backup(transport: str, size: int) -> Figures:
    with _cluster(transport) as cluster:
        return backups.measure(cluster, size)


def _lacks_copy(status: Mapping[str, Any] | None) -> bool:
    if status is None or status["stores"]["states"]["writing_us"]:
        return True
    return bool(status["services"]["states"]["obstacle"] or status["services"]["states"]["missing_blocks"])


def _row(what: str, case: str, transport: str, size: int, unit: str) -> dict[str, Any]:
    return {
        "what": what, "case": case, "nodes": NODES, "transport": transport, "via": "vsyncd", "size": size,
        "callers": None, "unit": unit,
    }  # fmt: skip
