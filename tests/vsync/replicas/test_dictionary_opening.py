"""``peek`` never takes a copy that is not loaded for an empty one."""

import asyncio
import contextlib

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from vsync.replicas import writes
from vsync.replicas.driver import flows


def test_peek_finds_a_stored_key_as_soon_as_the_dictionary_is_open(nodes, name):
    async def in_task():
        async with vsync.AsyncReplicatedDict(nodes[3], name) as shared:
            return shared.peek("k")

    with vsync.ReplicatedDict(nodes[1], name) as shared:
        assert shared.peek("k") is None
        shared["k"] = 1
    with vsync.ReplicatedDict(nodes[2], name) as shared:
        assert shared.peek("k") == asyncio.run(in_task()) == 1


def test_without_a_quorum_a_dictionary_opens_and_peek_raises(tmp_path, monkeypatch):
    async def in_task():
        unopened = vsync.AsyncReplicatedDict(node, "d")
        with pytest.raises(vsync.NotMember):
            unopened.peek("k")
        async with unopened as shared:
            with pytest.raises(vsync.NotConnected):
                shared.peek("k")

    monkeypatch.setattr(flows, "FINISH_S", 1000)  # the lack of a quorum must end the wait
    node = Nodes(tmp_path).start(1)
    with contextlib.ExitStack() as stack:
        stack.callback(node.stop, graceful=False)
        with vsync.ReplicatedDict(node, "d") as shared, pytest.raises(vsync.NotConnected):
            shared.peek("k")
        with pytest.raises(vsync.NotMember):
            shared.peek("k")
        asyncio.run(in_task())


def test_on_change_can_use_the_dictionary_for_the_first_entries(nodes, name):
    async def in_task():
        seen = []
        async with vsync.AsyncReplicatedDict(
            nodes[2], name, on_change=lambda key, *_: seen.append(own.peek(key))
        ) as own:
            await own.get("k", timeout=WAIT)
        return seen

    with vsync.ReplicatedDict(nodes[1], name) as shared:
        shared["k"] = 1
    assert asyncio.run(in_task()) == [1]
    changes = []
    with vsync.ReplicatedDict(nodes[2], name, on_change=lambda *change: changes.append(change)) as shared:
        assert (shared["k"], changes) == (1, [("k", vsync.MISSING, 1)])


def test_an_update_is_refused_before_the_entries_beyond_the_limit_are_encoded():
    with pytest.raises(vsync.MessageTooLarge):
        writes.changes({1: bytes(60), 2: bytes(60), 3: object()}, 100)


def test_keys_beyond_the_limits(nodes, name):
    async def in_task():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared:
            await shared[long]

    long = "k" * 100_000
    with vsync.ReplicatedDict(nodes[1], name) as shared:
        for write in (shared.set, shared.submit, lambda *pair: shared.update([pair])):
            with pytest.raises(TypeError, match="64 bits"):
                write(2**70, 1)
        shared.update({2**64 - 1: 1, -(2**63): 2})
        for call in (lambda: shared[long], lambda: shared.__delitem__(long), lambda: asyncio.run(in_task())):
            with pytest.raises(KeyError) as error:
                call()
            assert error.value.args == (long,)
            assert len(f"{error.value} {error.value!r}") < 300


def test_a_task_is_refused_a_key_or_an_update_beyond_the_limits(nodes, name):
    async def in_task():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared:
            for write in (shared.set, lambda *pair: shared.update([pair])):
                with pytest.raises(TypeError, match="64 bits"):
                    await write(2**70, 1)
            with pytest.raises(vsync.MessageTooLarge):  # encoding the last value would raise TypeError
                await shared.update({1: bytes(600_000), 2: bytes(600_000), 3: object()})
            assert await shared.copy() == {}

    asyncio.run(in_task())
