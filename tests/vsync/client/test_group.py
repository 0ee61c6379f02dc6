"""The calls of a group for threads and asyncio, at embedded nodes and through a socket."""

from __future__ import annotations

import asyncio
import itertools
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.running import alone
from tests.waiting import until
from vsync.client import client as client_module
from vsync.runtime.node import post_to_ring
from vsync.transport.in_memory import MemoryHub

MIB = 1 << 20


@pytest.fixture
def node(tmp_path):
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), services=[], socket=tmp_path / "s") as node:
        node.url = str(tmp_path / "s")
        yield node


def messages(group, count):
    events = iter(lambda: group.receive(WAIT), None)
    return [event.data for event in itertools.islice((e for e in events if isinstance(e, vsync.Message)), count)]


def test_b4_a_member_knows_itself_and_reads_with_a_time_out(node):
    with node.join("g", b"one") as one, node.join("g") as two, node.watch("g") as watch:
        view = two.receive(WAIT)
        assert view.members == (one.me, two.me)
        assert view.id == watch.receive(WAIT).id != one.receive(0).id
        for stream in (two, watch):
            with pytest.raises(TimeoutError):
                stream.receive(0.01)
        one.send(b"later")
        assert two.receive(WAIT).sender == one.me
    assert two.receive(0).members == (one.me,)
    with pytest.raises(vsync.NotMember):
        two.receive()


@pytest.mark.parametrize("end", ["close", "leave"])
def test_b5_all_that_was_sent_goes_before_the_end(node, end):
    with node.join("g") as reader:
        with vsync.connect(node.url) as client:
            group = client.join("g")
            for number in range(2000):
                group.send(b"%d" % number)
            if end == "leave":
                group.leave()
        assert messages(reader, 2000) == [b"%d" % number for number in range(2000)]


def test_b5_a_node_that_stops_gives_the_others_what_was_sent(tmp_path):
    with Nodes(tmp_path) as nodes:
        reader, group = nodes[1].join("g"), nodes[2].join("g")
        for _ in range(2000):
            group.send(bytes(2000))
        nodes.running.pop(2).stop()
        assert len(messages(reader, 2000)) == 2000


@pytest.mark.long
@pytest.mark.live
def test_b5_a_node_that_stops_just_after_it_was_cut_off_says_that_messages_may_be_lost(tmp_path):
    with Nodes(tmp_path) as nodes:
        group = nodes[3].join("g")
        while not group.receive(WAIT).primary:
            pass
        nodes.cut(3)
        group.send(b"for nobody")
        with pytest.raises(vsync.NotConnected, match="may be lost"):
            nodes.running.pop(3).stop()


@pytest.mark.long
@pytest.mark.live
def test_a_node_that_stops_after_it_was_cut_off_says_nothing_if_all_have_its_messages(tmp_path):
    with Nodes(tmp_path) as nodes:
        group, shared = nodes[3].join("g"), vsync.ReplicatedDict(nodes[3], "d")
        group.send(b"for all")
        group.send(b"and arrived", order="safe", wait=True)
        shared.set("k", 1)
        nodes.cut(3)
        nodes.running.pop(3).stop()


def test_b5_an_end_that_loses_messages_says_so_once(node, monkeypatch):
    monkeypatch.setattr(client_module, "FINISH_S", 0.05)
    client, stands, goes_on = vsync.connect(node.url), threading.Event(), threading.Event()
    group = client.join("g")
    post_to_ring(node, lambda: stands.set() or goes_on.wait())
    assert stands.wait(WAIT)
    group.send(b"one")
    group.send(b"two")
    with pytest.raises(vsync.NotConnected, match="may be lost"):
        client.close()
    client.close()
    goes_on.set()


@pytest.mark.parametrize("wait", [False, True])
def test_b5_wrong_arguments_are_refused_at_once_and_one_mib_is_not(node, wait):
    with vsync.connect(node.url) as client, client.join("g" * 128) as group:
        for data in (5, "text", None):
            with pytest.raises(TypeError, match="bytes"):
                group.send(data, wait=wait)
        with pytest.raises(vsync.RequestFailed, match="'agreed' or 'safe'"):
            group.send(b"x", order="SAFE", wait=wait)
        with pytest.raises(vsync.MessageTooLarge):
            group.send(bytes(MIB + 1), wait=wait)
        group.send(bytearray(MIB), wait=wait)
        assert messages(group, 1) == [bytes(MIB)]


def test_leaving_again_spares_a_later_membership(node):
    with vsync.connect(node.url) as client:
        first = client.join("g")
        first.leave()
        second = client.join("g")
        first.leave()
        second.send(b"still here", wait=True)


@pytest.mark.long
@pytest.mark.live
def test_b1_a_safe_send_raises_when_its_node_is_cut_off(tmp_path):
    with Nodes(tmp_path) as nodes:
        group = nodes[3].join("g")
        while not group.receive(WAIT).primary:
            pass
        nodes.cut(3)
        with pytest.raises(vsync.NotSafe):
            group.send(b"commit", order="safe", wait=True, timeout=WAIT)


@pytest.mark.parametrize("via", ["socket", "embedded"])
def test_groups_and_watches_for_asyncio(node, via, monkeypatch):
    starters, start = [], threading.Thread.start  # the node and the clients of earlier tests may start threads too

    def note_starter(thread):
        starters.append(threading.get_ident())
        start(thread)

    async def main():
        monkeypatch.setattr(threading.Thread, "start", note_starter)
        async with vsync.AsyncClient(node.url if via == "socket" else node) as client:
            async with await client.watch("g") as watch, await client.join("g", "data") as group:
                assert [(await watch.receive(WAIT)).members for _ in "12"] == [(), (group.me,)]
                assert (await anext(group)).members[0].data == b"data"
                with pytest.raises(TimeoutError):
                    await group.receive(0.01)
                with pytest.raises(vsync.RequestFailed, match="already"):
                    await client.join("g")
                for number in range(30):
                    await group.send(bytes([number]) * 100_000)
                await group.send(b"last", order="safe", wait=True)
                assert threading.get_ident() not in starters
            events = [event async for event in group]
            assert [event.data[0] for event in events[:30]] == list(range(30))
            assert (events[30].data, events[31].members) == (b"last", ())
            await group.leave()
            last = await client.join("other")
            for _ in range(2000):
                await last.send(b"x")
        with pytest.raises(vsync.NotConnected):
            _ = [event async for event in last]

    with node.join("other") as reader:
        asyncio.run(main())
        assert len(messages(reader, 2000)) == 2000


def test_a_cancelled_join_leaves_no_member(node):
    async def main():
        async with vsync.AsyncClient(node) as client, await client.watch("g") as watch:
            joining = asyncio.create_task(client.join("g"))
            await asyncio.sleep(0)
            joining.cancel()
            await asyncio.wait([joining])
            await client.join("g")
            assert [len((await watch.receive(WAIT)).members) for _ in "1234"] == [0, 1, 0, 1]

    until(lambda: node.status()["view"])
    asyncio.run(main())
