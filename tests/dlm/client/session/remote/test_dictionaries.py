"""A remote client opens dictionaries with its key, and at any of its nodes."""

import asyncio
from contextlib import closing

import pytest

import dlm

pytestmark = pytest.mark.live


def test_a_client_that_has_its_url_from_the_environment_opens_a_dictionary(site, monkeypatch):
    async def main():
        locks = await dlm.AsyncClient().open()
        async with locks.dictionary("remote") as shop:
            await asyncio.to_thread(site.cluster.leave, "a")
            assert await shop.get("tea", timeout=60) == 1
        await locks.close()

    monkeypatch.setenv("VSYNC_URL", site.url("a", "b"))
    with closing(dlm.connect()) as locks, locks.dictionary("remote") as shop:
        shop["tea"] = 1
    asyncio.run(main())
