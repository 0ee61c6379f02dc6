"""Remote waiters with daemons of the other release, which may expect another pace of renewals."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import dlm
from tests.released.cluster import LIMIT_S, Cluster, Package, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]

WAITS_AND_STALLS = """
import ctypes, sys, dlm
with dlm.connect(sys.argv[1]) as locks, locks.lock("x") as held:
    ctypes.PyDLL(None).getchar()  # holds the GIL
    held.check()
"""


@pytest.mark.parametrize("daemons", ["today", "old"])
def test_a_remote_waiter_of_the_other_release_survives_a_stall_after_its_grant(
    release: Path, old: Package, today: Package, daemons: str
) -> None:
    """The node keeps the lock only if it counts the waiter as alive, however seldom that has renewed its lease."""
    server, client = (old, today) if daemons == "old" else (today, old)
    with Cluster(release) as cluster:
        for name, config in (("a", "remote.toml"), ("b", "cluster.toml")):
            cluster.start(name, server, config)
        cluster.together("ab")
        command = [sys.executable, "-c", WAITS_AND_STALLS, cluster.remote_url()]
        with dlm.connect(cluster.url("b")) as locks:
            held = locks.acquire("x", timeout=LIMIT_S)
            with subprocess.Popen(command, env=client.env, cwd=cluster.folder, stdin=subprocess.PIPE) as waiter:
                try:
                    until(lambda: locks.contenders("x"))
                    lease_end = locks.session.lease()[1]
                    until(lambda: locks.session.clock_us() > lease_end, "the waiter has waited for a lease")
                    held.release()
                    until(lambda: cluster.status("b")["services"]["dlm"]["parked"], "its session has closed")
                    waiter.communicate(b"\n", LIMIT_S)
                finally:
                    waiter.kill()
            assert waiter.returncode == 0
