"""A remote program sends faster than its network carries the requests."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock, patch

import pytest

from tests.waiting import until
from vsync.helpers.clock import boot_us
from vsync.ipc import aio
from vsync.ipc.remote import tunnel

pytestmark = pytest.mark.live

LONG_S = 30
LARGE = "dlm", "waiting", {"space": "x" * 60_000}  # a refusal is a reply, too
SMALL = "dlm", "waiting", {"space": "default"}
COUNT = 40


def congested(channel):
    return patch.object(channel._tunnel._far.socket, "send", Mock(side_effect=BlockingIOError))


def test_only_the_request_for_the_lease_overtakes_a_long_queue(site):
    async def work():
        with contextlib.closing(await aio.connect(site.url("a"))) as channel:
            replies, pace = [], channel.pace
            with congested(channel):
                for number, request in enumerate([LARGE, SMALL] * COUNT):
                    channel.request(*request, lambda *_, number=number: replies.append((number, pace.answer.asked)))
                queued_at = boot_us()
                await asyncio.to_thread(until, lambda: pace.asked > queued_at)
            await asyncio.to_thread(until, lambda: len(replies) == 2 * COUNT)
            assert replies == sorted(replies)
            assert replies[COUNT][1] > queued_at

    asyncio.run(work())


def test_an_event_loop_can_wait_for_a_long_queue_before_it_closes(site):
    async def work():
        with contextlib.closing(await aio.connect(site.url("a"))) as channel:
            with congested(channel):
                for _ in range(COUNT):
                    channel.request(*LARGE, Mock())
                assert not await channel.flushed(0.01)
            assert await channel.flushed(LONG_S)

    asyncio.run(work())


def test_a_thread_waits_instead_of_queueing_more_than_its_exit_could_send(site, monkeypatch):
    channel, on_reply = site.connect(site.url("a"))._latest_session.channel, Mock()
    waits, wait = threading.Event(), tunnel.wait_until
    monkeypatch.setattr(tunnel, "wait_until", lambda *args: waits.set() or wait(*args))
    with ThreadPoolExecutor(1) as pool, congested(channel):
        sending = pool.submit(lambda: [channel.request(*LARGE, on_reply) for _ in range(COUNT)])
        until(lambda: waits.is_set() or sending.done())
        assert not sending.done()
    until(lambda: on_reply.call_count == COUNT)
