"""Remote programs that exit abruptly after a release, or whose threads outlive their main function."""

import subprocess
import sys
import threading
from unittest.mock import Mock

import pytest

from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.waiting import until
from vsync.ipc.remote import shared_tls, tunnel

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]

EXITS_AFTER_RELEASE = """
import asyncio, os, sys, time, dlm
from vsync.ipc.remote import shared_tls
from vsync.ipc.remote.tunnel import Tunnel

read = Tunnel._from_channel
Tunnel._from_channel = lambda tunnel: time.sleep(0.02) or read(tunnel)  # the thread loses every race
url, name, form, longest_own_write = sys.argv[1:]
shared_tls.SHORT = int(longest_own_write)

async def with_asyncio():
    lock = dlm.AsyncClient(url, keep=True).lock(name)
    if form == "async with":
        async with lock:
            pass
    else:
        await lock.acquire()
        lock.release()
    os._exit(0)

if form.startswith("async"):
    asyncio.run(with_asyncio())
locks = dlm.connect(url, keep=True)
with locks.all(name, name + "/2") if form == "all" else locks.lock(name):
    pass
os.execv("/bin/true", ["true"]) if form == "exec" else os._exit(0)
"""


@pytest.mark.parametrize("form", ["with", "exec", "all", "async with", "async release"])
@pytest.mark.parametrize("short", [shared_tls.SHORT, 0], ids=["own write", "queued"])
def test_a_release_has_left_the_process_when_its_call_returns(site, form, short):
    name = f"exits/{form}"
    subprocess.run(
        [sys.executable, "-c", EXITS_AFTER_RELEASE, site.url("a"), name, form, str(short)],
        check=True,
        timeout=LONG_S,
    )
    site.local("b").acquire(name, timeout=KEEP_MS / 2000).release()


def test_a_release_does_not_wait_for_a_congested_connection(site, monkeypatch):
    held = site.remote("a").acquire("congested", keep=False)
    far = held._session.channel._tunnel._far
    with monkeypatch.context() as patch:
        patch.setattr(tunnel, "LAST_S", LONG_S * 100)  # the test would time out
        patch.setattr(far, "_has_room", bool)
        patch.setattr(far.socket, "send", Mock(side_effect=BlockingIOError))
        held.release()
        assert far.unsent
    site.local("b").acquire("congested", timeout=LONG_S).release()


def test_releases_wait_only_once_for_a_thread_that_does_not_run(site, monkeypatch):
    locks = site.remote("a")
    first, second = (locks.acquire(name, keep=False) for name in ("stuck/1", "stuck/2"))
    own, may_run = first._session.channel._tunnel, threading.Event()
    read = own._from_channel
    own._from_channel = lambda: may_run.wait() and read()
    try:
        monkeypatch.setattr(shared_tls, "SHORT", 0)
        monkeypatch.setattr(tunnel, "LAST_S", 0.2)
        first.release()
        monkeypatch.setattr(tunnel, "LAST_S", LONG_S * 100)  # the test would time out
        second.release()
    finally:
        may_run.set()
        monkeypatch.undo()
    site.local("b").all("stuck/1", "stuck/2", timeout=LONG_S).acquire().release()


OUTLIVES_THE_TARGET = """
import multiprocessing, os, sys, threading, dlm
orders = os.fdopen(os.dup(0))

def work(held):
    threading.main_thread().join()
    print("returned", flush=True)
    orders.readline()
    print(held.valid, flush=True)
    held.release()

def target():
    threading.Thread(target=work, args=(dlm.connect(sys.argv[1]).acquire("outlives"),)).start()

child = multiprocessing.get_context("fork").Process(target=target)
child.start()
child.join()
"""


def test_a_thread_that_outlives_the_target_of_its_process_keeps_its_lock_in_a_restart(site):
    command = [sys.executable, "-c", OUTLIVES_THE_TARGET, site.url("a")]
    program = site.stack.enter_context(
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    )
    assert program.stdout.readline() == "returned\n"
    site.restart("a")
    rival = site.local("b")
    until(lambda: not site.locks("b")["parked"])
    assert rival.try_lock("outlives") is None
    assert program.communicate("\n", LONG_S)[0] == "True\n"
    rival.acquire("outlives", timeout=KEEP_MS / 2000).release()


LEAVES_AN_IDLE_POOL = """
import concurrent.futures, multiprocessing, os, sys, dlm
orders, pool, handles = os.fdopen(os.dup(0)), concurrent.futures.ThreadPoolExecutor(1), []

def target():
    handles.append(pool.submit(dlm.connect(sys.argv[1]).acquire, "idle pool").result())
    orders.readline()

child = multiprocessing.get_context("fork").Process(target=target)
child.start()
child.join()
"""


def test_the_lock_of_a_process_that_exits_after_its_threads_is_not_kept(site):
    command, rival = [sys.executable, "-c", LEAVES_AN_IDLE_POOL, site.url("a")], site.local("b")
    program = site.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, text=True))
    until(lambda: any(holder.kept for holder in rival.holders("idle pool") or ()), "the kept lock", LONG_S)
    program.communicate("\n", LONG_S)
    rival.acquire("idle pool", timeout=KEEP_MS / 2000).release()
