"""``async with`` starts and stops an embedded node without blocking the event loop."""

import asyncio
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.vsync.running import alone
from vsync.transport.in_memory import MemoryHub


def new_node(directory):
    return vsync.Node(config=alone(), transport=MemoryHub().transport(1), services=[], state_dir=directory)


def has_stopped(node):
    try:
        vsync.connect(node).close()
    except vsync.NotConnected:
        return node.pid != 0
    return False


def test_the_block_starts_and_stops_the_node_and_the_next_one_has_its_states(tmp_path):
    async def count():
        async with new_node(tmp_path) as node, vsync.AsyncReplicatedDict(node, "d") as shared:
            await shared.set("starts", await shared.get("starts", 0, timeout=WAIT) + 1)
        return has_stopped(node), await shared.copy()

    assert [asyncio.run(count()) for _ in range(2)] == [(True, {"starts": 1}), (True, {"starts": 2})]


def test_a_failed_start_raises_its_error(tmp_path):
    async def main():
        async with new_node(tmp_path), new_node(tmp_path):
            pass

    with pytest.raises(vsync.StateDirectoryError):
        asyncio.run(main())


def test_cancelling_the_block_finishes_the_writes_and_stops_the_node(tmp_path):
    node, futures = new_node(tmp_path), []

    async def main():
        async with node, vsync.AsyncReplicatedDict(node, "d") as shared:
            futures.append(shared.submit("k", 1))
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert (futures[0].result(), has_stopped(node)) == (False, True)


@pytest.mark.parametrize("repeats", [False, True], ids=["once", "at each await, as anyio does"])
def test_a_cancelled_start_leaves_no_node_running(tmp_path, monkeypatch, repeats):
    node, released = new_node(tmp_path), threading.Event()
    start = node.start
    monkeypatch.setattr(node, "start", lambda: released.wait(WAIT) and start())

    async def main():
        task = asyncio.create_task(node.__aenter__())
        await asyncio.sleep(0)
        while task.cancel() and repeats:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        released.set()
        await asyncio.wait([task])
        assert task.cancelled()
        assert repeats or has_stopped(node)

    try:
        asyncio.run(main())
        assert has_stopped(node)
    finally:
        node.stop()
