"""Greenlets are separate callers, whether or not gevent has patched ``threading``, and whenever it has."""

import asyncio
import subprocess
import sys

import pytest

import dlm
from dlm.client.session.owners import surroundings
from tests.dlm.client.session.owners.ways import use
from tests.mutation import fails_with, reverted
from tests.timers import LiveCluster

REQUESTS = """
import sys
import dlm, gevent
from gevent import monkey

if sys.argv[2] == "before":
    monkey.patch_all()
locks = dlm.connect(sys.argv[1])
with locks.lock("main", reentrant=True, timeout=60) as outer:
    monkey.patch_all()
    with locks.lock("main", reentrant=True, timeout=0) as inner:
        assert inner is outer
inside = []

def request():
    with locks.lock("account", reentrant=True, timeout=60):
        inside.append(gevent.getcurrent())
        gevent.sleep(0.01)
        assert inside == [gevent.getcurrent()]
        inside.pop()

gevent.joinall([gevent.spawn(request) for _ in range(3)], raise_error=True)
"""


def test_a_greenlet_does_not_reenter_the_lock_of_another(client, name):
    greenlet = pytest.importorskip("greenlet")
    lock = client.lock(name, reentrant=True)

    def hold():
        with lock as held:
            assert use(lock) is held
            greenlet.getcurrent().parent.switch()

    holder = greenlet.greenlet(hold)
    holder.switch()
    with pytest.raises(dlm.Deadlock, match="gevent"):
        greenlet.greenlet(use).switch(lock)
    holder.switch()
    assert holder.dead


@pytest.mark.parametrize("thread", ["main", "pool"])
def test_a_task_reenters_in_the_greenlet_that_sqlalchemy_starts_for_it(client, name, one, thread):
    greenlet = pytest.importorskip("greenlet")
    lock = client.lock(name, reentrant=True)

    async def request():
        with lock as held:
            helper = greenlet.greenlet(use)
            helper.gr_context = greenlet.getcurrent().gr_context
            assert helper.switch(lock) is held

    asyncio.run(request()) if thread == "main" else one.job(asyncio.run, request())


@fails_with(reverted(surroundings.running_job, "if in_child_greenlet()", "if False"), raises=pytest.fail.Exception)
def test_a_pool_thread_that_first_locks_in_a_greenlet_keeps_its_jobs_apart(client, name, one):
    greenlet = pytest.importorskip("greenlet")
    lock = client.lock(name, reentrant=True)
    one.plain(lambda: greenlet.greenlet(use).switch(lock))
    one.plain(lock.acquire)
    with pytest.raises(dlm.Deadlock):
        one.plain(use, lock)


@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("patched", ["before", "after"])
def test_greenlets_wait_for_each_other_whenever_gevent_patches(patched):
    pytest.importorskip("gevent")
    with LiveCluster(1) as cluster:
        command = [sys.executable, "-c", REQUESTS, cluster["a"].url, patched]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
