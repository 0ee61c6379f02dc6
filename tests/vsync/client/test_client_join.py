"""A join that times out or is interrupted leaves no member behind."""

import asyncio
import contextlib
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.waiting import until
from vsync.runtime.node import post_to_ring


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes"), 1) as nodes:
        yield nodes[1]


@contextlib.contextmanager
def paused(node):
    go_on = threading.Event()
    post_to_ring(node, go_on.wait)
    try:
        yield
    finally:
        go_on.set()


@pytest.mark.parametrize("is_sent", [False, True])
def test_an_interrupted_join_is_undone(node, monkeypatch, is_sent):
    def interrupted(*request):
        monkeypatch.undo()
        if is_sent:
            client.channel.request(*request)
        raise KeyboardInterrupt

    with vsync.connect(node) as client:
        monkeypatch.setattr(client.channel, "request", interrupted)
        with pytest.raises(KeyboardInterrupt):
            client.join("interrupted", "first")
        with client.join("interrupted", "second", timeout=WAIT) as group:
            assert [member.data for member in group.receive(WAIT).members] == [b"second"]


def test_a_join_that_times_out_is_undone(node):
    with vsync.connect(node) as client, node.watch("late") as watch:
        with paused(node), pytest.raises(TimeoutError, match="could not join 'late'"):
            client.join("late", timeout=0.01)
        until(lambda: watch.receive(WAIT).left)
        client.join("late", timeout=WAIT).leave()


def test_a_join_at_an_embedded_node_times_out_and_closes_its_session(node, monkeypatch):
    channel = node.channel()
    monkeypatch.setattr(node, "channel", lambda name: channel)
    with paused(node), pytest.raises(TimeoutError):
        node.join("embedded", timeout=0.01)
    assert channel.end_reason


def test_an_async_join_that_times_out_is_undone(node):
    async def main():
        async with vsync.AsyncClient(node) as client:
            with paused(node), pytest.raises(TimeoutError):
                await client.join("async", "first", timeout=0.01)
            group = await client.join("async", "second", timeout=WAIT)
            return [member.data for member in (await group.receive(WAIT)).members]

    assert asyncio.run(main()) == [b"second"]
