"""Remote programs that stall right after a grant: in C code that holds the GIL, or in their event loop."""

import asyncio
import socket
import subprocess
import sys

import pytest

import dlm
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]

HOLDS_THE_GIL = """
import ctypes, sys, dlm
libc, losses = ctypes.PyDLL(None), []
locks = dlm.connect(sys.argv[1])
with locks.lock("stalled", on_lost=lambda held, reason: losses.append(reason)) as held:
    libc.getchar()
    if sys.argv[2] == "check":
        held.check()
    if sys.argv[2] == "convert":
        held.convert("PR", flags=dlm.Flag.PERSISTENT)
if sys.argv[2] != "exit":
    locks.close()
assert not losses, losses
"""


@pytest.mark.parametrize("ending", ["check", "convert", "close", "exit"])
def test_a_holder_that_keeps_the_gil_until_its_session_has_ended_loses_nothing(site, ending):
    command = [sys.executable, "-c", HOLDS_THE_GIL, site.url(*"abc"), ending]
    holder = site.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE))
    until(lambda: site.locks("b")["parked"])
    rival = site.local("b")
    assert rival.try_lock("stalled") is None
    holder.communicate(b"\n", LONG_S)
    assert holder.returncode == 0
    rival.acquire("stalled", timeout=KEEP_MS / 2000).release()


@pytest.mark.parametrize("keep", [None, False])
def test_work_under_a_blocked_event_loop_is_not_reported_as_failed(site, keep):
    async def work():
        async with dlm.AsyncClient(site.url("a")) as locks, locks.lock("blocked", keep=keep) as held:
            session = held._session
            until(lambda: session.clock_us() > session.lease()[1])
        return held

    assert not asyncio.run(work()).lost


@pytest.mark.parametrize("buffer_is_full", [False, True])
def test_a_lock_survives_a_restart_while_the_event_loop_is_blocked(site, buffer_is_full):
    """Unread leases fill the usual socket buffer in about a minute."""

    async def work():
        async with dlm.AsyncClient(site.url(*"abc")) as locks, locks.lock("blocked") as held:
            channel = held._session.channel
            if buffer_is_full:
                channel._tunnel._near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
            until(lambda: channel._tunnel._down or not buffer_is_full)
            assert site.cluster.leave("a") == 0
            until(lambda: site.locks("b")["parked"])
            assert held.valid
            await held._session.driver.wait(lambda: channel.fileno() < 0, LONG_S, held._session.changed)
            assert channel.end_code == "stopped", "the last frame has arrived, and so has the last lease"

    asyncio.run(work())
    site.local("b").acquire("blocked", timeout=KEEP_MS / 2000).release()


def test_the_next_event_loop_does_not_wait_for_a_lock_of_the_last_one(site):
    locks = dlm.AsyncClient(site.url("a"))
    first = asyncio.run(locks.acquire("loops"))
    until(lambda: site.locks("b")["kept"])

    async def again():
        async with locks:
            assert not first.valid
            await locks.acquire("loops", timeout=KEEP_MS / 2000)

    asyncio.run(again())


IN_CHILDREN = """
import multiprocessing, sys, dlm
def work(name):
    with dlm.connect(sys.argv[1]).lock(name, keep=True):
        pass
for name in sys.argv[2:]:
    child = multiprocessing.get_context("fork").Process(target=work, args=(name,))
    child.start()
    child.join()
    assert child.exitcode == 0
"""


def test_the_last_release_of_a_multiprocessing_child_reaches_the_node(site):
    names = [f"child/{number}" for number in range(10)]
    subprocess.run([sys.executable, "-c", IN_CHILDREN, site.url("a"), *names], check=True, timeout=LONG_S)
    site.local("b").all(*names, timeout=KEEP_MS / 2000).acquire().release()
