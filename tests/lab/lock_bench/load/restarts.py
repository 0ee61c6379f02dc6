"""The rows of the load table about a restart beside a large table, and about remote clients that come at once."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import dlm
from tests.lab.lock_bench.load.remote_crowd import RemoteCrowd
from tests.lab.lock_bench.load.watching import LoadRow, Watched, watched
from tests.lab.lock_bench.lockers import WAIT_S, Holder, until
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.worker_processes import cpu_s
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster
from vsync.types.settings import Settings

LOCKS = (10_000, 100_000, 300_000)
KEPT = 1000  #: of the node that restarts
KEEP_MS = Settings().timing.keep // 1000
CLIENTS = (100, 1000)
IDLE_S = 10.0  #: with the most clients


def restart(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows: the time from SIGTERM until all locks of node c are resumed. Raises ``VsyncError``."""
    for count in LOCKS if bench.options.full else LOCKS[:1]:
        cluster = LocalCluster(settings={"transport": bench.transport}, timing={"keep_ms": KEEP_MS})
        with watched(cluster) as scene, contextlib.ExitStack() as stack:
            holder, _ = (stack.enter_context(Holder(cluster[name].url)) for name in "ab")
            holder.fill("", count)
            locks = stack.enter_context(contextlib.closing(dlm.connect(cluster["c"].url)))
            handles = [locks.acquire(f"kept/{number}") for number in range(KEPT)]
            with scene.measure("locks: a node restarts", count, ring=False) as row:
                _restart(cluster, handles)
                row.note = f"{sum(held.valid for held in handles)} of {KEPT} locks are valid in the next session"
            yield row


def _restart(cluster: LocalCluster, handles: list[dlm.Held]) -> None:
    first = handles[0]._session
    cluster.leave("c")
    cluster.restart("c")
    until(lambda: not any(held._session is first and held.valid for held in handles), "locks are parked", 0.1)


def many_remote_clients(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. All clients go to node a, and the bystander is at b. Raises ``VsyncError``."""
    for count in CLIENTS if bench.options.full else CLIENTS[:1]:
        cluster = LocalCluster(settings={"transport": bench.transport}, timing={"keep_ms": KEEP_MS})
        access = RemoteAccess(cluster)
        crowd = RemoteCrowd(access.key, access.ports["a"], count)  # first: the daemons inherit its descriptor limit
        with watched(cluster, at="b") as scene, contextlib.closing(crowd):
            yield from _come_and_stay(scene, crowd, count)


def _come_and_stay(scene: Watched, crowd: RemoteCrowd, count: int) -> Iterator[LoadRow]:
    daemon, limit = scene.cluster["a"].pid, time.monotonic() + WAIT_S
    with scene.measure("remote clients: connect and lock", count, ring=False) as row:
        before = cpu_s(daemon)
        crowd.run(lambda: crowd.all_served() or time.monotonic() > limit)
        row.note = f"the daemon took {cpu_s(daemon) - before:.1f} s of CPU for {crowd.attempts} attempts"
    if not crowd.all_served():
        raise VsyncError(f"not all remote clients were served within {WAIT_S:g} s")
    yield row
    with scene.measure("remote clients: idle", count, ring=False) as row:
        before, attempts, seconds = cpu_s(daemon), crowd.attempts, IDLE_S * count / CLIENTS[-1]
        limit = time.monotonic() + seconds
        crowd.run(lambda: time.monotonic() > limit)
        share = (cpu_s(daemon) - before) / seconds
        row.note = f"the daemon took {share:.1%} of a CPU; {crowd.attempts - attempts} sessions have ended"
    yield row
