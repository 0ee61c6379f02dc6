"""Measures how many permits a semaphore grants per second: ``python -m tests.dlm.recipes.semaphore_rate [NODES]``.

300 tasks, in one process for each node, hold one of 100 permits for 0.1 s each. The permits would allow 1,000 per
second, so a lower rate is that of the gate, which admits one caller at a time.
"""

import asyncio
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import dlm
from vsync.testing.local_cluster import LocalCluster

TASKS, PERMITS, HOLD_S = 300, 100, 0.1
WARM_S, MEASURED_S = 2, 5


async def count_permits(url, tasks, start):
    granted = []

    async def call(locks):
        while time.monotonic() < start + MEASURED_S:
            async with locks.semaphore("rate", PERMITS):
                granted.append(time.monotonic())
                await asyncio.sleep(HOLD_S)

    async with dlm.AsyncClient(url) as locks:
        await asyncio.gather(*(call(locks) for _ in range(tasks)))
    return sum(start <= at < start + MEASURED_S for at in granted)


def run(*arguments):
    return asyncio.run(count_permits(*arguments))


def main(nodes=3):
    with LocalCluster(nodes) as cluster, ProcessPoolExecutor(nodes) as pool:
        with dlm.connect(cluster.nodes[0].url) as locks:
            locks.acquire("ready").release()  # a new cluster grants nothing during its grace period
        start = time.monotonic() + WARM_S
        counts = [pool.submit(run, node.url, TASKS // nodes, start) for node in cluster.nodes]
        print(f"{sum(count.result() for count in counts) / MEASURED_S:.0f} permits per second")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
