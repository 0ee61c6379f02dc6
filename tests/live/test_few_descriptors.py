"""A host where few files may be open: clients are refused, operators are not, and the node lives on."""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import subprocess
import sys

import pytest

import vsync
from tests.live.strangers import as_nobody, first_frame
from tests.waiting import until
from vsync.ipc.framing import encode

pytestmark = [pytest.mark.live, pytest.mark.long]
LIMIT = 200


@pytest.mark.timing
def test_a_node_dies_while_another_has_no_descriptors_left(cluster):
    a = cluster["a"]
    a.socket.parent.chmod(0o755)
    resource.prlimit(a.pid, resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
    with contextlib.ExitStack() as clients:
        frame = ["welcome"]
        while frame[0] == "welcome":
            with as_nobody():
                connection = clients.enter_context(socket.socket(socket.AF_UNIX))
                connection.connect(str(a.socket))
            with contextlib.suppress(BrokenPipeError):  # the refusal may come before the greeting
                connection.sendall(encode(["vsync", 1, {"name": "many", "pid": 1}]))
            frame = first_frame(connection)
        assert frame[:2] == ["error", "busy"]
        assert "too few file descriptors" in frame[2]
        with vsync.connect(a.url) as operator:
            assert operator.status()["io"]["sessions"] > 20
            cluster.kill("c")
            until(lambda: len(operator.status()["view"]["members"]) == 2, "a view without the dead node")
    cluster.restart("c")
    cluster.wait_view("abc")


def test_a_daemon_raises_its_limit():
    program = """
import resource
from vsync.runtime.process_setup import set_up_process
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 5000))
set_up_process()
print(*resource.getrlimit(resource.RLIMIT_NOFILE))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "5000 5000\n"


def test_a_closed_session_keeps_no_descriptor(cluster):
    """Not even until the garbage collector finds it."""

    def pages():
        found = []
        for name in os.listdir("/proc/self/fd"):
            with contextlib.suppress(OSError):
                found.append(os.readlink(f"/proc/self/fd/{name}"))
        return {path for path in found if path.startswith(f"{cluster['b'].socket}.pages")}

    before = pages()
    with vsync.connect(cluster["b"].url) as client:
        assert client.status()
    assert pages() <= before


def test_a_daemon_lives_on_that_loses_its_spare_descriptor(cluster):
    """Another thread or, on a full host, another process may take it. The client waits until there is room."""
    b = cluster["b"]
    soft, hard = resource.prlimit(b.pid, resource.RLIMIT_NOFILE)
    with vsync.connect(b.url) as operator, socket.socket(socket.AF_UNIX) as late:
        resource.prlimit(b.pid, resource.RLIMIT_NOFILE, (12, hard))
        late.connect(str(b.socket))
        late.sendall(encode(["vsync", 1, {"name": "late", "pid": 1}]))
        until(lambda: "accept_failed" in b.log.read_text(), "an attempt to accept")
        assert operator.status()
        resource.prlimit(b.pid, resource.RLIMIT_NOFILE, (soft, hard))
        assert first_frame(late)[0] == "welcome"
