"""A program that exits normally finishes its submitted writes, or says that it has not."""

import subprocess
import sys

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes

START = """
import asyncio, atexit, multiprocessing, pathlib, sys, threading
late = []
atexit.register(lambda: [call() for call in late])  # it runs after the library's handler
import vsync
from tests.vsync.memory_nodes import Nodes
from vsync.replicas import exiting

def node():
    return Nodes(pathlib.Path(sys.argv[1]), 1).start(1)

def submit(shared):
    for number in range(300):
        shared.submit(number, bytes(3000))

async def in_task():
    submit(await vsync.AsyncReplicatedDict(node(), "d").open())
"""
PROGRAMS = {
    "threads": "submit(vsync.ReplicatedDict(node(), 'd'))",
    "asyncio": "asyncio.run(in_task())",
    "a later handler": "shared = vsync.ReplicatedDict(node(), 'd'); late.append(lambda: submit(shared))",
    "a child": "multiprocessing.get_context('fork').Process(target=lambda: submit(vsync.ReplicatedDict(node(), 'd'))).start()",  # noqa: E501
}
REPLICA = "replica = vsync.Replica(node(), 'r', save=bytes, load=len, apply=lambda _: {}); exiting.EXIT_S = {}; "
FAILURES = {
    "stalled": (REPLICA.format("threading.Event().wait()", 0.1) + "replica.submit(b'')", "may be lost"),
    "failed": (REPLICA.format("1 / 0", 30) + "replica.submit(b'')", "ZeroDivisionError"),
    "stopped loop": ("asyncio.new_event_loop().run_until_complete(in_task())", "may be lost"),
}


def errors_of(program, directory):
    command = [sys.executable, "-c", START + program, str(directory)]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=4 * WAIT).stderr


@pytest.mark.long(except_every=4)
@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_submitted_writes_are_finished_at_a_normal_exit(tmp_path, program):
    assert "submitted" not in errors_of(program, tmp_path)
    with Nodes(tmp_path, 1) as nodes, vsync.ReplicatedDict(nodes[1], "d") as shared:
        assert len(shared.keys(timeout=WAIT)) == 300


@pytest.mark.long(except_every=3)
@pytest.mark.parametrize(("program", "report"), FAILURES.values(), ids=FAILURES)
def test_a_write_that_cannot_be_finished_is_reported(tmp_path, program, report):
    assert report in errors_of(program, tmp_path)
