"""A real program with an embedded node is paused until the other nodes have gone on without it."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.dlm.client.session.restarts.site import LONG_S, Site
from tests.timers import timers
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]

PROGRAM = """
import sys, time, dlm, vsync
with vsync.Node(config=sys.argv[1], process=sys.argv[2] == "True") as node, dlm.Client(node) as locks:
    held = locks.acquire("job")
    while not held._record.may_resume_late():
        time.sleep(0.05)
    print(held.fence, flush=True)
    input()
    print(held.wait_valid(), held.fence, held.kept, flush=True)
    node.stop()
    print(held.valid, held.suspended, flush=True)
"""


@pytest.mark.parametrize("process", [False, True])
def test_its_lock_returns_and_ends_with_the_node(process):
    site = Site(keep_ms=timers().keep // 1000)
    with site.cluster as cluster:
        cluster.leave("c")
        command = [sys.executable, "-c", PROGRAM, str(cluster["c"].config), str(process)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, preexec_fn=die_with_parent(), **pipes) as program:
            try:
                fence = int(program.stdout.readline())
                family = [program.pid, *map(int, children_of(program.pid))]
                for pid in family:
                    os.kill(pid, signal.SIGSTOP)
                cluster.wait_view("ab")
                for pid in family:
                    os.kill(pid, signal.SIGCONT)
                assert program.communicate("\n", LONG_S)[0].splitlines() == [f"True {fence} False", "False False"]
            finally:
                program.kill()
        site.local("a").acquire("job", timeout=LONG_S).release()


def children_of(pid):
    return [
        child for task in Path(f"/proc/{pid}/task").iterdir() for child in (task / "children").read_text().split()
    ]
