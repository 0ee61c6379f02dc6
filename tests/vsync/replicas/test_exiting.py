"""A program that exits normally finishes its submitted writes, or says that it has not."""

import subprocess
import sys
import threading
import time

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import stateless
from tests.waiting import until
from vsync.replicas import exiting

START = """
import asyncio, atexit, concurrent.futures, multiprocessing, pathlib, sys, threading
late = []
atexit.register(lambda: [call() for call in late])  # it runs after the library's handler
import vsync
from tests.vsync.memory_nodes import Nodes
from vsync.replicas import exiting
exiting.EXIT_S = 1000  # the machine may be slow

def node():
    return Nodes(pathlib.Path(sys.argv[1]), 1).start(1)

def submit(shared):
    for number in range(300):
        shared.submit(number, bytes(3000))

async def in_task():
    submit(await vsync.AsyncReplicatedDict(node(), "d").open())

async def fail_in_task():
    (await vsync.AsyncReplica(node(), "r", save=bytes, load=len, apply=lambda _: 1 / 0).open()).submit(b"")
"""
PROGRAMS = {
    "threads": "submit(vsync.ReplicatedDict(node(), 'd'))",
    "asyncio": "asyncio.run(in_task())",
    "a later handler": "shared = vsync.ReplicatedDict(node(), 'd'); late.append(lambda: submit(shared))",
    "a child": "multiprocessing.get_context('fork').Process(target=lambda: submit(vsync.ReplicatedDict(node(), 'd'))).start()",  # noqa: E501
}
REPLICA = "replica = vsync.Replica(node(), 'r', save=bytes, load=len, apply=lambda _: {}); exiting.EXIT_S = {}; "
FAILING = REPLICA.format("1 / 0", 1000)
FAILURES = {
    "stalled": (REPLICA.format("threading.Event().wait()", 0.1) + "replica.submit(b'')", "may be lost"),
    "failed": (FAILING + "kept = replica.submit(b'')", "ZeroDivisionError"),
    "failed before close": (
        FAILING + "concurrent.futures.wait([replica.submit(b'')]); replica.close()",
        "ZeroDivisionError",
    ),
    "failed before one that was read": (
        FAILING + "replica.submit(b''); replica.submit(b'').exception()",
        "ZeroDivisionError",
    ),
    "the parent's replica": (
        FAILING
        + "multiprocessing.get_context('fork').Process(target=lambda: late.append(replica.submit(b''))).start()",
        "ForkedProcess",
    ),
    "failed in a task": ("asyncio.run(fail_in_task())", "ZeroDivisionError"),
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


@pytest.mark.long(except_every=4)
@pytest.mark.parametrize(("program", "report"), FAILURES.values(), ids=FAILURES)
def test_a_write_that_cannot_be_finished_is_reported(tmp_path, program, report):
    assert report in errors_of(program, tmp_path)


def test_a_failure_is_logged_once_when_its_future_is_dropped_unread(nodes, name, caplog):
    def failures():
        return [text.rpartition(" ")[2] for text in caplog.messages if "submitted" in text]

    with stateless(nodes[1], name, apply=lambda data: {}[data.decode()]) as replica:
        assert replica.submit(b"read").exception(WAIT)
        for data in (b"dropped", b"dropped", b"last"):
            replica.submit(data)
        replica.sync(WAIT)
    until(lambda: len(failures()) >= 2, "the log", WAIT)
    assert sorted(failures()) == ["'dropped'", "'last'"]


def test_a_daemon_thread_does_not_wait_for_its_write_during_the_exit(nodes, name, monkeypatch):
    """It may hold a mutex that ``apply`` needs for the writes of the main thread."""

    def apply(_):
        with mutex:
            pass

    def submit():
        with mutex:
            replica.submit(b"")

    mutex, thread = threading.Lock(), threading.Thread(target=submit, daemon=True)
    monkeypatch.setattr("vsync.replicas.driver.flows.FINISH_S", 2 * WAIT)
    monkeypatch.setattr(exiting, "_deadline", [time.monotonic() + 2 * WAIT])
    with stateless(nodes[1], name, apply=apply) as replica:
        thread.start()
        thread.join(WAIT)
        assert not thread.is_alive()
