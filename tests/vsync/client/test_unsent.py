"""A program that exits normally passes its buffered messages to the node, although it has closed nothing."""

import subprocess
import sys

import pytest

import vsync
from dlm.testing.clusters import MemoryCluster
from vsync.client.send_buffer import SendBuffer
from vsync.client.unsent import finish_or_log

COUNT = 3000
START = f"""
import asyncio, multiprocessing, sys, vsync
from vsync.client import aio, unsent
aio.FINISH_S = unsent.FINISH_S = 1000  # the machine may be slow

def send():
    group = vsync.connect(sys.argv[1]).join("g", receive=False)
    for _ in range({COUNT}):
        group.send(bytes(200))

async def send_in_task():
    group = await vsync.AsyncClient(sys.argv[1]).join("g", receive=False)
    for _ in range({COUNT}):
        await group.send(bytes(200))
"""
PROGRAMS = {
    "threads": "send()",
    "asyncio": "asyncio.run(send_in_task())",
    "a child": "multiprocessing.get_context('fork').Process(target=send).start()",
}


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_buffered_messages_are_sent_at_a_normal_exit(program):
    with MemoryCluster(1) as cluster, vsync.connect(cluster.url()) as client, client.join("g") as group:
        command = [sys.executable, "-c", START + program, cluster.url()]
        assert not subprocess.run(command, capture_output=True, check=True, timeout=120).stderr
        count = 0
        while isinstance(event := group.receive(60), vsync.Message) or not event.left:
            count += isinstance(event, vsync.Message)
        assert count == COUNT


def test_messages_that_the_node_does_not_accept_are_reported_once(caplog):
    buffer = SendBuffer(lambda *_: None)
    buffer.add(b"x", "agreed", None)
    for _ in range(2):
        finish_or_log(buffer, 0)
    assert [record.levelname for record in caplog.records] == ["ERROR"]
