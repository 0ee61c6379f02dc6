"""A daemon restarts while its programs ask for tickets for thousands of new locks (M28)."""

import asyncio
import contextlib

import pytest

import dlm
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.timers import LiveCluster

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]
CLIENTS, LOCKS = 3, 1000


async def until(condition):
    while not condition():
        await asyncio.sleep(0.001)


async def restart_after_a_burst(cluster, stack):
    clients = [await stack.enter_async_context(dlm.AsyncClient(cluster["a"].url)) for _ in range(CLIENTS)]
    requests = [locks.acquire(f"{at}/{number}") for at, locks in enumerate(clients) for number in range(LOCKS)]
    handles = await asyncio.gather(*requests)
    await until(lambda: any(locks._connection.keeper.keeps.batches.in_flight for locks in clients))
    cluster["a"].process.terminate()
    await until(lambda: not cluster["a"].running)
    assert sum(held.valid and held.kept for held in handles) == CLIENTS * LOCKS
    cluster.restart("a")
    for held in handles:
        await until(lambda held=held: not held.kept)
    assert sum(held.valid for held in handles) == CLIENTS * LOCKS


@pytest.mark.parametrize("answer", ["delivery", "stable"])
def test_a_restart_keeps_young_locks(answer):
    async def program():
        async with contextlib.AsyncExitStack() as stack, asyncio.timeout(LONG_S):
            await restart_after_a_burst(cluster, stack)

    with LiveCluster(3, timing={"keep_ms": KEEP_MS}, answer=answer) as cluster:
        asyncio.run(program())
