"""A lock of an ``AsyncClient`` whose event loop has ended, on a cluster whose clock stands still."""

import asyncio

import pytest

from dlm.client.aio.connections import Connections, LoopConnection
from tests.mutation import fails_with, reverted

WAIT = 30  #: real seconds for what needs no simulated time


@pytest.fixture
def locks(dlm_cluster):
    with dlm_cluster.frozen():
        locks = dlm_cluster.async_client("a")
        yield locks
    asyncio.run(locks.close())


@fails_with(
    reverted(LoopConnection.loop_closed, "self.table.closed or not needed", "True"),
    reverted(Connections.end_leftovers, "if loop.is_closed():", "if False:"),
)
def test_a_lock_outlives_its_loop_and_is_lost_when_a_new_loop_uses_the_client(dlm_cluster, locks):
    rival = dlm_cluster.connect("b")
    held = asyncio.run(locks.acquire("x"))
    assert rival.try_lock("x") is None
    assert held.valid
    asyncio.run(locks.show("y"))
    assert (held.valid, held.lost.reason) == (False, "session_closed")
    dlm_cluster.advance(0.1)
    assert rival.acquire("x", timeout=WAIT).fence > held.fence
