"""``remote``: what a session over TLS costs beside one over the Unix socket. The network is the loopback."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial

import dlm
from dlm.bench.measuring import Bench
from dlm.bench.pairs import TIMEOUT_S
from vsync.bench.report.rows import Row, Sample, sample
from vsync.bench.worker_processes import cpu_s
from vsync.testing.local_cluster import LocalCluster
from vsync.testing.remote_access import RemoteAccess

__all__ = ["remote"]

PAIRS, SESSIONS = 2000, 100  #: in one round


def remote(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    cluster = LocalCluster(settings={"transport": bench.transport})
    urls = {"remote": RemoteAccess(cluster).url("a"), "local": cluster["a"].url}
    cases = {"lock and release": partial(_pairs, False), "the same, cache=True": partial(_pairs, True)}
    with cluster:
        for case, measure in (cases | {"connect and close": partial(_sessions)}).items():
            entrants = {name: partial(measure, url, cluster["a"].pid) for name, url in urls.items()}
            found = bench.contest(f"remote, {case}", entrants)
            yield from bench.rows("remote", case, found.pop("remote"), found, via="TLS", callers=1)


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
