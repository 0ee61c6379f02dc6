"""A forced release on real daemons, judged by ``held.valid``."""

from __future__ import annotations

import asyncio

import pytest

import dlm
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.timing]


@pytest.mark.long
def test_a_busy_holder_is_not_valid_beside_the_next_one(cluster):
    async def hold_without_reading():
        async with dlm.AsyncClient(cluster["a"].url, space="jobs") as locks:
            old = await locks.acquire("x", timeout=60)
            with dlm.connect(cluster["b"].url) as other:  # the event loop stands still from here on
                other.release_space("jobs", force=2)
                new = other.space("jobs").acquire("x", timeout=60)
                until(lambda: new.valid, "the next holder's lease")
                assert not old.valid
            async with await locks.space("jobs") as again, again.lock("x", timeout=60) as held:
                assert held.valid
            assert old.lost.reason == "released"
            with pytest.raises(dlm.LockLost):
                await old.release()

    asyncio.run(hold_without_reading())
