"""Many OpenStack services run under eventlet."""

import os
import subprocess
import sys
from importlib.machinery import PathFinder

import pytest

pytestmark = [pytest.mark.long, pytest.mark.live]

#: tooz imports eventlet if it can, which then warns of each fork. So ``.ci/run`` keeps it from other tests.
APART = f"{sys.prefix}/eventlet"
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


@pytest.mark.parametrize("where", ["local", "remote"])
@pytest.mark.parametrize("library", PATCHES)
def test_green_threads_share_a_lock(cluster, space, library, where):
    for name in "tooz", library:
        if PathFinder.find_spec(name, [*sys.path, APART]) is None:
            pytest.skip(f"{name} is not installed: see .ci/run")
    env = {**os.environ, "PYTHONPATH": APART} if library == "eventlet" else None
    url = f"vsync://{cluster['a'].socket}?" if where == "local" else cluster.remote.url("a")
    command = [sys.executable, "-Wignore", "-c", PATCHES[library] + PROGRAM, f"{url}&space={space}"]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=90)
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
