"""A node in a program that forks: its end is noticed and it can begin again, however long the child lives."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

import vsync
from tests.waiting import until
from vsync.testing.local_cluster import free_ports
from vsync.transport.config import TRANSPORTS, TransportConfig
from vsync.types.views import ClusterConfig, Peer

pytestmark = pytest.mark.live

PROGRAM = """
import os, sys, time
import vsync
from vsync.transport.config import TransportConfig
from vsync.types.views import ClusterConfig, Peer

kind, state, *ports = sys.argv[1:]
peers = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{port}",)) for node, port in enumerate(ports, 1))
transport = TransportConfig(kind, vsync.ClusterKey(bytes(range(32))))
node = vsync.Node(config=ClusterConfig("test", 1, peers), transport=transport, state_dir=state).start()
next(view for view in node.views() if len(view.members) == 2)
if not os.fork():
    sys.exit(0)  # in order, with all that Python does then
os.wait()
heir = os.fork()
if not heir:
    time.sleep(120)
print(heir, flush=True)
time.sleep(120)
"""


@pytest.mark.timing
@pytest.mark.parametrize("kind", TRANSPORTS)
def test_a_child_does_not_keep_the_dead_alive(kind, tmp_path):
    ports = free_ports(2)
    peers = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{port}",)) for node, port in enumerate(ports, 1))
    transport, state = TransportConfig(kind, vsync.ClusterKey(bytes(range(32)))), tmp_path / "state"
    command = [sys.executable, "-c", PROGRAM, kind, state, *map(str, ports)]
    with vsync.Node(config=ClusterConfig("test", 2, peers), transport=transport) as other:
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as parent:
            heir = int(parent.stdout.readline())
            parent.kill()
        try:
            until(lambda: len(other.status()["view"]["members"]) == 1, "a view without the dead node")
            assert "the connection to a member broke" in other.status()["ring"]["last_change"]["reason"]
            with vsync.Node(config=ClusterConfig("test", 1, peers), transport=transport, state_dir=state) as again:
                assert next(view for view in again.views() if len(view.members) == 2)
        finally:
            os.kill(heir, signal.SIGKILL)


LEFT_OPEN = """
from vsync.helpers import forked

class Owner:
    def close(self):
        pass

owner = Owner()
forked.close_in_child(owner.close)
"""


def test_a_program_that_leaves_something_open_ends_without_a_traceback():
    ended = subprocess.run([sys.executable, "-c", LEFT_OPEN], capture_output=True, text=True, check=True)
    assert not ended.stderr
