"""One unlock withdraws whatever a handle waits for, at real nodes."""

from __future__ import annotations

import asyncio

import pytest

import dlm
from tests.dlm.client.three import Three
from tests.in_loop import in_loop, soon

pytestmark = [pytest.mark.long, pytest.mark.parametrize("node", ["a", "b"])]  # private and shared names


@in_loop
async def test_a_cancelled_multi_lock_leaves_the_queues(three: Three, node: str) -> None:
    other, names = three.client(node), (f"one/{node}", f"two/{node}")
    async with dlm.AsyncClient(three.nodes["a"]) as locks:
        with other.lock(names[1], cache=False):
            task = asyncio.create_task(locks.acquire_all(*names))
            await soon(lambda: other.show(names[1]).waiters)
            task.cancel()
            await soon(lambda: not other.show(names[1]).waiters)
        other.acquire_all(*names, timeout=20).release()
        await soon(lambda: not locks._latest_session.channel._pending, "a reply to every request")


@pytest.mark.parametrize("together", [False, True])
@in_loop
async def test_a_release_ends_a_conversion_that_waits(three: Three, node: str, together: bool) -> None:
    other, name = three.client(node), f"{node}/{together}"
    async with dlm.AsyncClient(three.nodes["a"]) as locks:
        with other.lock(name, "PR", cache=False) as reader:
            held = await locks.acquire_all(name, f"{name}/more", mode="PR")
            task = asyncio.create_task(held[name].convert("EX"))
            await soon(lambda: other.show(name).converting)
            await (held if together else held[name]).release(wait=True)
            with pytest.raises(dlm.LockCancelled):
                await task
            reader.convert("EX", timeout=20)
