"""``semaphore``: which share of the possible jobs a semaphore finishes while a thousand callers wait for it.

The callers are tasks in three processes, one for each node. A caller asks again when its job is finished, so the
queue keeps its length. Each process also holds an unrelated lock, which the crowd must not cause to be suspended.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Iterator, Sequence
from threading import Thread
from typing import NamedTuple

import dlm
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.report.rows import Row, Sample, middle
from tests.lab.ring_bench.worker_processes import Handler, Workers, cpu_s
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster

SEMAPHORE = "semaphore"
WAITERS, PERMITS = 1000, 5
JOB_S, ROUND_S = 0.5, 10.0
SESSIONS: Sequence[int] = (1, 100)  #: in each process
START_S = 90.0  #: for all callers to queue
CHECK_S = 0.02  #: between two checks of the unrelated lock


class Result(NamedTuple):
    """What one process has seen so far. The times are on the clock that all processes share."""

    finished: list[float]
    suspended: list[float]


def crowded_semaphore(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    for via in ("vsyncd", "TLS"):
        for sessions in SESSIONS:
            cluster = LocalCluster(settings={"transport": bench.transport})
            access = RemoteAccess(cluster)
            urls = [access.url(node.name) if via == "TLS" else node.url for node in cluster.nodes]
            case = f"{sessions * len(urls)} sessions"
            bench.tell(f"semaphore, {case}, {via}")
            with cluster:
                share, suspended = _measure(cluster, urls, sessions, bench.options.rounds)
            yield from bench.rows(SEMAPHORE, f"jobs, {case}", share, {}, unit="%", via=via, callers=WAITERS)
            yield from bench.rows(
                SEMAPHORE, f"suspended, {case}", suspended, {}, unit="locks", via=via, callers=WAITERS
            )


def _measure(cluster: LocalCluster, urls: Sequence[str], sessions: int, rounds: int) -> tuple[Sample, Sample]:
    """Return the median share of the rounds, and how many of the unrelated locks were ever suspended."""
    callers = [len(range(index, WAITERS + PERMITS, len(urls))) for index in range(len(urls))]
    with Workers((_callers, (url, sessions, count)) for url, count in zip(urls, callers, strict=True)) as workers:
        with dlm.connect(urls[0]) as locks:
            limit = time.monotonic() + START_S
            while len(locks.contenders(f"{SEMAPHORE}/permits") or ()) < WAITERS - PERMITS:
                workers.each()  # raises if a caller has failed
                if time.monotonic() > limit:
                    raise VsyncError(f"the callers of the semaphore have not queued within {START_S:g} s")
                time.sleep(JOB_S)
        pids = [*workers.pids, *(node.pid for node in cluster.nodes)]
        began, cpu_before = time.monotonic(), sum(map(cpu_s, pids))
        time.sleep(rounds * ROUND_S)
        cpu_us = (sum(map(cpu_s, pids)) - cpu_before) * 1e6
        results: list[Result] = workers.each()
    round_of_job = [(at - began) // ROUND_S for result in results for at in result.finished]
    possible = PERMITS * ROUND_S / JOB_S
    jobs = [round_of_job.count(number) for number in range(rounds)]
    shares = [Sample(100 * count / possible, cpu_us=cpu_us / max(1, sum(jobs))) for count in jobs]
    return middle(shares), Sample(sum(bool(result.suspended) for result in results))


@contextlib.contextmanager
def _callers(url: str, sessions: int, count: int) -> Iterator[Handler]:
    """The body of a process."""
    result, loop = Result([], []), asyncio.new_event_loop()

    async def call(locks: dlm.AsyncClient) -> None:
        while True:
            async with locks.semaphore(SEMAPHORE, PERMITS):
                await asyncio.sleep(JOB_S)
            result.finished.append(time.monotonic())

    async def work() -> None:
        clients = [await dlm.AsyncClient(url, name="bench").open() for _ in range(sessions)]
        unrelated = await clients[0].acquire(f"unrelated/{os.getpid()}")
        async with asyncio.TaskGroup() as tasks:
            for number in range(count):
                tasks.create_task(call(clients[number % sessions]))
            while True:
                if not unrelated.valid:
                    result.suspended.append(time.monotonic())
                await asyncio.sleep(CHECK_S)

    def report() -> Result:
        if running.done():
            raise VsyncError(f"a caller of the semaphore has failed: {running.exception()!r}")
        return Result(result.finished[:], result.suspended[:])

    Thread(target=loop.run_forever, daemon=True).start()
    running = asyncio.run_coroutine_threadsafe(work(), loop)
    yield report
