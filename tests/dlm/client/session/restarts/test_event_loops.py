"""A module-level ``AsyncClient`` with an event loop for each request, while daemons restart."""

import asyncio
import contextlib
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.client.session.connection import Connection
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.waiting import until
from vsync.flows.dialer import Dialer

pytestmark = [pytest.mark.live, pytest.mark.long]
BEFORE_EXPIRY_S = KEEP_MS / 2000  #: a lock that stays parked causes a timeout


def test_short_lived_loops_lose_nothing_in_a_rolling_restart(site):
    locks = [
        dlm.AsyncClient(url).lock("account", timeout=BEFORE_EXPIRY_S)
        for url in (site.cluster["a"].url, site.url(*"abc"))
    ]
    over, balance = threading.Event(), 0

    async def request(lock):
        nonlocal balance
        async with lock:
            before = balance
            await asyncio.sleep(0.01)
            balance = before + 1

    def serve(lock):
        served = 0
        while not over.is_set():
            asyncio.run(request(lock))
            served += 1
        return served

    with ThreadPoolExecutor(6) as pool:
        workers = [pool.submit(serve, lock) for lock in locks * 3]
        try:
            for node in "abc":
                site.restart(node)
                until(lambda goal=balance + 20: balance >= goal or any(each.done() for each in workers))
        finally:
            over.set()
    assert balance == sum(each.result() for each in workers)


def test_a_release_while_the_daemon_is_away_is_delivered_before_the_loop_ends(site):
    locks, released = dlm.AsyncClient(site.cluster["a"].url), threading.Event()

    async def request():
        async with locks.lock("report"):
            await asyncio.to_thread(site.cluster.leave, "a")
        released.set()

    with ThreadPoolExecutor(1) as pool:
        served = pool.submit(asyncio.run, request())
        assert released.wait(LONG_S)
        site.cluster.restart("a")
        site.local("b").acquire("report", timeout=BEFORE_EXPIRY_S).release()
        served.result(LONG_S)


@pytest.mark.parametrize("client", ["threads", "asyncio"])
@pytest.mark.parametrize("place", ["local", "remote"])
def test_a_request_survives_a_node_that_stops_right_after_its_welcome(site, monkeypatch, place, client):
    """The session ends before the node has announced its stop there."""
    url = site.cluster["a"].url if place == "local" else site.url(*"abc")
    begin, stops = Dialer._begin, []

    def begin_after_the_stop(connection, channel):
        if not stops:
            stops.append(site.cluster.leave("a"))
        begin(connection, channel)

    async def async_request():
        async with dlm.AsyncClient(url).lock("welcome", timeout=LONG_S) as held:
            return held.valid

    def request():
        if client == "asyncio":
            return asyncio.run(async_request())
        with contextlib.closing(dlm.Client(url)) as locks, locks.lock("welcome", timeout=LONG_S) as held:
            return held.valid

    monkeypatch.setattr(Connection, "_begin", begin_after_the_stop)
    with ThreadPoolExecutor(1) as pool:
        served = pool.submit(request)
        assert until(lambda: stops) == [0]
        site.cluster.restart("a")
        assert served.result(LONG_S)


def test_a_release_that_gets_no_answer_does_not_block_the_end_of_the_loop(site):
    locks, daemon = dlm.AsyncClient(site.cluster["a"].url), site.cluster["a"].pid

    async def request():
        async with locks.lock("unanswered", keep=2) as held:
            assert held.kept
            os.kill(daemon, signal.SIGSTOP)

    with ThreadPoolExecutor(1) as pool:
        try:
            pool.submit(asyncio.run, request()).result(BEFORE_EXPIRY_S)
        finally:
            os.kill(daemon, signal.SIGCONT)
    site.local("b").acquire("unanswered", timeout=LONG_S).release()
