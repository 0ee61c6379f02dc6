"""Cancels a request that has a client of its own after each turn of the event loop, and drops that client."""

import asyncio
import gc
import itertools
import threading
import time

import dlm
import vsync
from vsync.flows.dialer import Dialer


async def with_locks(url):
    async with dlm.AsyncClient(url) as locks, locks.lock("cancelled"):
        pass


async def with_a_dictionary(url):
    async with dlm.AsyncClient(url).dictionary("cancelled"):
        pass


async def with_a_group(url):
    async with vsync.AsyncClient(url) as client, await client.join("cancelled"):
        pass


REQUESTS = with_locks, with_a_dictionary, with_a_group


def check_every_step(request, url, monkeypatch):
    """Fail unless every session and thread goes away."""
    channels, dialers, begin, dial = [], [], Dialer._begin, Dialer._dial
    monkeypatch.setattr(Dialer, "_begin", lambda self, new: (channels.append(new), begin(self, new))[1])
    monkeypatch.setattr(Dialer, "_dial", lambda self, *args: (dialers.append(self), dial(self, *args))[1])
    before = set(threading.enumerate())

    def left():
        threads = [each for each in set(threading.enumerate()) - before if each.name.startswith("vsync-dial")]
        return [each for each in channels if not each.end_reason] + [d for d in dialers if d.is_dialing] + threads

    async def main():
        for turns in itertools.count():
            task = asyncio.create_task(request(url))
            for _ in range(turns):
                await asyncio.sleep(0)
                time.sleep(0.001 * turns / 10)  # the node's reply needs no further turn, so the steps are few
            if not task.cancel():
                break
            await asyncio.wait([task])
        task.result()
        del task
        limit = time.monotonic() + 30
        while left():
            assert time.monotonic() < limit, f"left behind: {left()}"
            gc.collect()
            await asyncio.sleep(0.05)
        assert turns > 3

    asyncio.run(main())
