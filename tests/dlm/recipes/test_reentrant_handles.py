"""The ``release()`` of a reentrant lock's handle never frees the lock of an outer acquisition."""

import asyncio

import pytest

import dlm


def test_an_inner_release_of_the_handle_spares_the_outer_block(cluster):
    with cluster.connect() as locks:
        lock = locks.lock("threads", reentrant=True)
        with lock as outer:
            lock.acquire().release()
            assert outer.valid
            with lock as inner, pytest.raises(dlm.InvalidRequest, match="outer acquisition"):
                inner.release()
            with lock.acquire() as inner, pytest.raises(dlm.InvalidRequest, match="outer acquisition"):
                inner.release()
            assert outer.valid
            assert lock.count == 1
        assert outer.released


def test_an_inner_release_of_the_handle_spares_the_outer_block_of_a_task(cluster):
    async def main():
        async with cluster.async_client() as locks:
            lock = locks.lock("tasks", reentrant=True)
            async with lock as outer:
                await (await lock.acquire()).release()
                assert outer.valid
                async with lock as inner:
                    with pytest.raises(dlm.InvalidRequest, match="outer acquisition"):
                        await inner.release()
                async with await lock.acquire() as inner:
                    with pytest.raises(dlm.InvalidRequest, match="outer acquisition"):
                        await inner.release()
                assert outer.valid
                assert lock.count == 1
            assert outer.released

    asyncio.run(main())
