"""Unread events have a limit, and a member that only sends keeps none."""

import asyncio
import itertools
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.vsync.running import alone
from tests.waiting import until
from vsync.client import cluster_views, inbox
from vsync.ipc import local
from vsync.transport.in_memory import MemoryHub

MIB = 1 << 20


@pytest.fixture
def node(tmp_path):
    options = {"services": [], "socket": tmp_path / "s", "temporary": True}
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), **options) as node:
        node.url = str(tmp_path / "s")
        yield node


@pytest.fixture(params=["socket", "embedded"])
def target(node, request):
    return node.url if request.param == "socket" else node


@pytest.fixture
def small(monkeypatch):
    monkeypatch.setattr(inbox, "MAX_UNREAD", 100_000)


def read_to_the_end(stream):
    events = []
    with pytest.raises(vsync.RequestFailed) as caught:
        while True:
            events.append(stream.receive(WAIT))
    assert caught.value.code == "slow"
    return events


def members(node):
    with vsync.connect(node) as client:
        return len(client.groups().get("g", ()))


def test_a_member_that_never_reads_is_removed_at_the_default_limit(node):
    with node.join("g") as group:
        with pytest.raises(vsync.NotMember, match="receive=False"):
            for _ in range(70):
                group.send(bytes(MIB), wait=True, timeout=WAIT)
        assert len(read_to_the_end(group)) == 1 + 63


def test_the_stream_of_a_slow_member_ends_without_a_gap_and_it_can_join_again(node, target, small):
    with vsync.connect(target) as client, node.join("g", receive=False) as sender:
        with client.join("g") as slow:
            for number in range(30):
                sender.send(bytes([number]) * 10_000, wait=True, timeout=WAIT)
            until(lambda: members(node) == 1)
            assert [event.data[0] for event in read_to_the_end(slow)[1:]] == list(range(9))
        with client.join("g") as again:
            assert again.me in again.receive(WAIT).members


def test_a_member_that_reads_may_receive_any_amount(target, small):
    with vsync.connect(target) as client, client.join("g") as group:
        group.receive(WAIT)
        for _ in range(30):
            group.send(bytes(10_000))
            assert len(group.receive(WAIT).data) == 10_000


def test_a_member_that_only_sends_keeps_nothing(node, target, small):
    with vsync.connect(target) as client, client.join("g", receive=False) as sender, node.join("g") as reader:
        reader.receive(WAIT)
        for _ in range(30):
            sender.send(bytes(10_000), order="safe", wait=True, timeout=WAIT)
            assert reader.receive(WAIT).sender == sender.me
        assert sender.view.members == (sender.me, reader.me)
        with pytest.raises(vsync.RequestFailed) as caught:
            sender.receive()
        assert caught.value.code == "invalid"


def test_asyncio_has_the_same_limit_and_the_same_remedy(target, small):
    async def send(client, **options):
        async with await client.join("g", **options) as group:
            for _ in range(30):
                await group.send(bytes(10_000), wait=True, timeout=WAIT)

    async def main():
        async with vsync.AsyncClient(target) as client:
            await send(client, receive=False)
            with pytest.raises(vsync.NotMember):
                await send(client)

    asyncio.run(main())


def test_a_blocked_event_loop_loses_its_session_with_an_embedded_node(node, monkeypatch):
    monkeypatch.setattr(local, "MAX_UNREAD", 100_000)

    async def main():
        async with vsync.AsyncClient(node) as client:
            group = await client.join("g")
            with node.join("g", receive=False) as sender:
                for _ in range(30):  # this blocks the event loop
                    sender.send(bytes(10_000), wait=True, timeout=WAIT)
            async for _ in group:
                pass

    with pytest.raises(vsync.NotConnected, match="too slow"):
        asyncio.run(main())


def test_a_watch_that_is_not_read_ends(node, monkeypatch):
    monkeypatch.setattr(inbox, "MAX_UNREAD", 10_000)
    with node.watch("g") as watch:
        for _ in range(10):
            node.join("g").leave()
        assert 1 < len(read_to_the_end(watch)) < 20


def test_views_of_the_cluster_that_are_not_read_end(node, monkeypatch):
    monkeypatch.setattr(cluster_views, "MAX_UNREAD_VIEWS", 2)
    with vsync.connect(node) as client:
        views = client.views()
        next(view for view in views if not view.transitional)
        pushed = {"id": "1.4", "members": [], "joined": [], "left": [], "primary": True, "transitional": False}
        for _ in range(5):
            client._session().views._on_node("view", {**pushed, "reason": ""})
        assert len(list(itertools.islice(views, 2))) == 2
        with pytest.raises(vsync.RequestFailed):
            next(views)


def test_a_blocked_replica_survives_writes_but_not_other_messages_without_end(node, small):
    go = threading.Event()
    with (
        vsync.ReplicatedDict(node, "g") as writer,
        vsync.ReplicatedDict(node, "g", on_change=lambda *_: go.wait(WAIT)) as blocked,
    ):
        blocked.copy(timeout=WAIT)
        for number in range(30):
            writer.set(number, bytes(10_000), timeout=WAIT)
        go.set()
        assert len(blocked.copy(timeout=WAIT)) == 30
        go.clear()
        writer.set("block", 1, timeout=WAIT)
        until(lambda: blocked.peek("block"))
        with node.join("g", receive=False) as other:
            for _ in range(30):
                other.send(bytes(10_000), wait=True, timeout=WAIT)
                until(lambda: not writer._replica._calls.group._has_events())
        until(lambda: members(node) == 1)
        go.set()
        with pytest.raises(vsync.VsyncError, match="unread"):
            blocked.copy(timeout=WAIT)


def test_a_removed_member_can_join_again_without_leaving(node, target, small):
    with vsync.connect(target) as client, node.join("g", receive=False) as sender:
        slow = client.join("g")
        sender.send(bytes(200_000), wait=True, timeout=WAIT)
        with pytest.raises(vsync.RequestFailed, match="no longer a member"):
            slow.receive(WAIT), slow.receive(WAIT)
        with client.join("g") as again:
            slow.leave()
            again.send(b"still here", wait=True, timeout=WAIT)
