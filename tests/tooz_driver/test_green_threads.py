"""Many OpenStack services run under eventlet."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from importlib.machinery import PathFinder

import pytest

import dlm
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live]

#: tooz imports eventlet if it can, which then warns of each fork. So ``.ci/run`` keeps it from other tests.
APART = f"{sys.prefix}/eventlet"
IDLE_AFTER_S = 5  #: by then the timers of a new client have expired
PATCHES = {
    "eventlet": "import eventlet; eventlet.monkey_patch(); spawn = lambda work: eventlet.spawn(work).wait",
    "gevent": "import gevent.monkey; gevent.monkey.patch_all(); spawn = lambda work: gevent.spawn(work).get",
}
PROGRAM = """
import sys, time
from tooz import coordination
me = coordination.get_coordinator(sys.argv[1], b"me")
for _ in range(10):  # the welcome is not always there at once
    me.start()
    me.stop()
me.start()
lock, count = me.get_lock(b"x"), 0

def work():
    global count
    for _ in range(5):
        with lock:
            seen = count
            time.sleep(0.001)
            count = seen + 1

for wait in [spawn(work) for _ in range(8)]:
    wait()
assert count == 40
assert me.join_partitioned_group(b"g").belongs_to_self("x")
"""
POOLS = {
    "eventlet": "from eventlet.tpool import execute",
    "gevent": "execute = lambda work, *args: gevent.get_hub().threadpool.apply(work, args)",
}
REAL_THREADS = """
import sys, time
from tooz import coordination
me = coordination.get_coordinator(sys.argv[1], b"me")
execute(me.start)
lock, count = me.get_lock(b"x"), 0

def work():
    global count
    for _ in range(5):
        with lock:
            assert lock.is_still_owner() and lock.fence
            seen = count
            time.sleep(0.001)
            count = seen + 1

for wait in [spawn(each) for each in [work, lambda: execute(work)] * 3]:
    wait()
assert count == 30
with lock:
    assert not execute(lock.acquire, 0.05)
assert execute(lambda: me.join_partitioned_group(b"g").belongs_to_self("x"))
assert execute(lambda: me.get_members(b"g").get()) == {b"me"}

def refused():
    try:
        me.get_members(b"none").get()
    except coordination.GroupNotCreated:
        return True

assert execute(refused)
execute(me.stop)

import dlm.tooz_driver.hub
dlm.tooz_driver.hub.TAKE_S = 0.1
of_the_pool = execute(coordination.get_coordinator, sys.argv[1], b"other")
try:
    of_the_pool.start()
except coordination.ToozError as error:
    assert "create it in the main thread" in str(error)
else:
    assert False
"""


def run(cluster, space, library, where, program):
    for name in "tooz", library:
        if PathFinder.find_spec(name, [*sys.path, APART]) is None:
            pytest.skip(f"{name} is not installed: see .ci/run")
    path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), APART)))
    env = {**os.environ, "PYTHONPATH": path} if library == "eventlet" else None
    url = f"vsync://{cluster['a'].socket}?" if where == "local" else cluster.remote.url("a")
    command = [sys.executable, "-Wignore", "-c", f"{PATCHES[library]}\n{program}", f"{url}&space={space}"]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=90)
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr


@pytest.mark.parametrize("where", ["local", "remote"])
@pytest.mark.parametrize("library", PATCHES)
def test_green_threads_share_a_lock(cluster, space, library, where):
    run(cluster, space, library, where, PROGRAM)


@pytest.mark.parametrize("where", ["local", "remote"])
@pytest.mark.parametrize("library", PATCHES)
def test_real_threads_of_a_pool_share_it_with_green_ones(cluster, space, library, where):
    run(cluster, space, library, where, POOLS[library] + REAL_THREADS)


@pytest.mark.timing
@pytest.mark.parametrize("library", PATCHES)
def test_a_green_thread_waits_without_a_timeout_while_the_hub_has_no_other_timer(cluster, space, library):
    """eventlet passes its next timer to epoll, which refuses more than 24 days."""
    program = f"""
import dlm
locks = dlm.connect({cluster["a"].url!r})
spawn(lambda: locks.acquire({space!r}).release())()
"""
    with closing(dlm.connect(cluster["a"].url)) as locks, ThreadPoolExecutor() as pool:
        with locks.lock(space, timeout=60):
            waiter = pool.submit(run, cluster, space, library, "local", program)
            until(lambda: waiter.done() or locks.show(space).waiters, "the request")
            wait([waiter], IDLE_AFTER_S)
        waiter.result()
