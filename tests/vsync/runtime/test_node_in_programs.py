"""B6: what programs with an embedded node ordinarily do. Those that fork or take signals run in a process."""

from __future__ import annotations

import logging
import subprocess
import sys
import textwrap

import pytest

import vsync
from tests.timers import timers
from tests.vsync.transport.ports import free_ports
from tests.waiting import until

pytestmark = pytest.mark.live

HEAD = """
import os, signal, sys, threading, warnings, vsync
from vsync.types.views import Timing
warnings.simplefilter("ignore", DeprecationWarning)
config = vsync.ClusterConfig("t", 1, (vsync.Peer(1, "a", ("127.0.0.1:{port}",)),), {timing!r})
node = vsync.Node(config=config, process={process}, temporary=True)

def in_child(work):
    if not (pid := os.fork()):
        signal.alarm(60)
        work()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0

def raises(kind, call):
    try:
        call()
    except kind:
        return
    raise AssertionError(call)
"""


def run(program, process):
    text = HEAD.format(port=free_ports(1)[0], timing=timers(keep=0), process=process) + textwrap.dedent(program)
    done = subprocess.run([sys.executable, "-c", text], capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def config():
    return vsync.ClusterConfig("t", 1, (vsync.Peer(1, "a", (f"127.0.0.1:{free_ports(1)[0]}",)),), timers(keep=0))


@pytest.mark.parametrize("process", [False, pytest.param(True, marks=pytest.mark.long)])
class TestPrograms:
    def test_a_signal_handler_stops_the_node_that_the_program_waits_for(self, process):
        run("""
            node.start().join("g").send(b"x")
            signal.signal(signal.SIGTERM, lambda *_: node.stop())
            threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGTERM)).start()
            assert node.wait() and node.failure is None
        """, process)  # fmt: skip

    def test_a_wait_that_is_interrupted_does_not_end_the_node(self, process):
        run("""
            threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start() if node.start() else None
            raises(KeyboardInterrupt, node.wait)
            assert not node.wait(0)
            node.stop()
            raises(vsync.NotConnected, node.status)
        """, process)  # fmt: skip

    def test_a_node_that_was_made_before_a_fork_belongs_to_the_process_that_starts_it(self, process):
        run("""
            def use():
                with node, node.join("g") as group:
                    group.send(b"x", wait=True)
                raises(vsync.NotConnected, node.status)
            in_child(use)
            use()
        """, process)  # fmt: skip

    def test_streams_of_the_parent_raise_in_a_forked_child(self, process):
        run("""
            with node, node.join("g") as group, node.watch("g") as watch, vsync.ReplicatedDict(node, "d") as shared:
                views = node.views()
                shared.set("k", 1)
                def use():
                    for call in (views.__next__, group.__next__, watch.__next__, node.views, shared.copy):
                        raises(vsync.ForkedProcess, call)
                    raises(vsync.ForkedProcess, lambda: group.send(b"x"))
                    shared.close(), group.leave(), watch.close(), node.stop()
                in_child(use)
                group.send(b"x", wait=True)
                assert shared.get("k") == 1
        """, process)  # fmt: skip


def test_streams_end_with_the_node():
    with vsync.Node(config=config()) as node:
        streams = node.views(), node.join("g"), node.watch("g")
    for stream in streams:
        with pytest.raises(vsync.NotConnected):
            list(stream)
    with pytest.raises(vsync.NotConnected):
        list(node.views())


@pytest.fixture
def handle():
    """Takes a function that is called for each line of the nodes' log."""
    logger, handler = logging.getLogger("vsync"), logging.Handler()
    level = logger.level

    def install(emit):
        handler.emit = emit
        logger.setLevel(logging.INFO)
        logger.addHandler(handler)

    yield install
    logger.removeHandler(handler)
    logger.setLevel(level)


def test_a_log_handler_that_raises_costs_lines_and_not_the_node(handle, capsys):
    handle(lambda record: 1 / 0)
    same = config()
    for _ in range(2):  # the port is free again
        with vsync.Node(config=same) as node, node.join("g") as group:
            group.send(b"x", wait=True)
        assert node.failure is None
    assert "a log handler raised ZeroDivisionError" in capsys.readouterr().err


def test_a_log_handler_that_exits_ends_the_node_with_a_reason_and_frees_its_port(handle):
    handle(lambda record: "view_installed" in record.getMessage() and sys.exit(3))
    same = config()
    for _ in range(2):
        with vsync.Node(config=same) as node:
            assert node.wait(30)
        assert "a log handler has raised SystemExit(3)" in str(node.failure)


def test_a_log_handler_may_stop_the_node(handle):
    node, started = vsync.Node(config=config()), []
    handle(lambda record: "view_installed" in record.getMessage() and until(lambda: started) and node.stop())
    started.append(node.start())
    assert node.wait(30)
    assert node.failure is None
