"""``vsync leave`` on all hosts of a cluster."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.managed.hosts import VSYNC, Hosts

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Runs ``vsync``, and delays the stop of the daemon, so that the other commands still find it running.
SLOW_STOP = """
import sys, time
from vsync.cli import run
from vsync.cluster.setup.service import Daemon
stop = Daemon.stop
Daemon.stop = lambda daemon: (time.sleep(daemon.is_running()), stop(daemon))
sys.exit(run(sys.argv[1:]))
"""


@pytest.mark.parametrize("names", [pytest.param("ab", marks=pytest.mark.smoke), "abc"])
def test_all_hosts_leave_at_the_same_time(names):
    def leave(name):
        words = hosts.command(name, "leave", "--yes", "--json")[len(VSYNC) :]
        command = [sys.executable, "-P", "-c", SLOW_STOP, *words]
        done = subprocess.run(command, env=hosts.env, capture_output=True, text=True, timeout=150)
        assert done.returncode == 0, done.stderr + hosts.logs()
        return json.loads(done.stdout)["outcome"]

    with Hosts() as hosts, ThreadPoolExecutor(len(names)) as pool:
        invitations = hosts.init("a", "--force")
        hosts("a", "config", "set", "timing.keep_ms=0")  # the last node would wait for it
        for name, invitation in zip(names[1:], invitations, strict=False):
            hosts(name, "join", invitation)
        hosts.together(names)
        assert sorted(pool.map(leave, names)) == ["ended"] + ["left"] * (len(names) - 1)
