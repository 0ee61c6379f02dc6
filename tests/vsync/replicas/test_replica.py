"""What a program sees of deploys, slow callbacks and calls that it gives up, on embedded nodes."""

from __future__ import annotations

import asyncio
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import stateless
from tests.waiting import until
from vsync import ReplicatedDict
from vsync.replicas import entries
from vsync.replicas.driver import steps
from vsync.replicas.driver.steps import MAX_WRITE


def test_a_copy_at_which_alone_a_write_raises_ends_and_refuses_peek(nodes, name, monkeypatch, caplog):
    with ReplicatedDict(nodes[1], name) as new:
        new.copy()
        monkeypatch.setattr(entries.Entries, "apply", lambda *_: 1 / 0)
        with ReplicatedDict(nodes[2], name) as old:
            old.copy()
            new.set("k", 1)
            for read in (old.get, old.peek):
                with pytest.raises(vsync.Diverged, match="node 1"):
                    read("k")
            assert not old.current
        with pytest.raises(vsync.Diverged):
            old.copy()
        assert new["k"] == 1
    assert new.peek("k") == 1
    assert "has stopped: Diverged" in caplog.text


def test_a_new_kind_of_write_is_refused_until_the_deploy_is_finished(nodes, name):
    applied = []
    with stateless(nodes[1], name, apply=applied.append, version=2) as new:
        with stateless(nodes[2], name, version=1) as old:
            old.sync()
            new.sync()
            with pytest.raises(vsync.OutdatedMember):
                new.write(b"early", version=2)
            with pytest.raises(ValueError, match="from 0 to 1"):
                old.submit(b"unknown", version=2)
        until(lambda: new.common_version == 2)
        new.submit(b"late", version=2).result(WAIT)
    assert applied == [b"late"]


def test_an_older_program_is_refused_after_a_write_of_the_new_version(nodes, name):
    loaded = []
    functions = {"apply": len, "save": bytes, "load": loaded.append}

    async def older_task():
        async with vsync.AsyncReplica(nodes[3], name, **functions, version=1) as old:
            await old.sync(WAIT)

    with stateless(nodes[1], name, version=2) as new:
        new.write(b"x", WAIT, version=2)
        with vsync.Replica(nodes[2], name, **functions, version=1) as old:
            for _ in range(2):
                with pytest.raises(vsync.OutdatedMember):
                    old.sync(WAIT)
            assert not old.current
        with pytest.raises(vsync.OutdatedMember):
            asyncio.run(older_task())
        assert (new.write(b"y", WAIT, version=2), loaded) == (1, [])


@pytest.mark.timing
@pytest.mark.long
def test_a_write_that_timed_out_is_not_sent_again_after_the_merge(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(steps, "QUIET_S", 0.1)
    with Nodes(tmp_path) as nodes, ReplicatedDict(nodes[1], "d") as one, ReplicatedDict(nodes[3], "d") as three:
        assert one.copy() == three.copy()
        nodes.cut(3)
        with pytest.raises(TimeoutError):
            three.set("owner", "former", timeout=0.1)
        one["owner"] = "next"
        until(lambda: not three.current and "is not current: its node has no quorum" in caplog.text)
        nodes.hub.heal()
        assert three["owner"] == one["owner"] == "next"


def test_cancelled_writes_are_withdrawn(nodes, name):
    async def main():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared:
            await shared.copy()
            shared.submit("submitted", 1).cancel()
            task = asyncio.create_task(shared.set("awaited", 1))
            await asyncio.sleep(0)
            task.cancel()
            return await shared.copy()

    assert asyncio.run(main()) == {}


def test_a_timeout_names_a_slow_callback(nodes, name):
    released = threading.Event()
    with ReplicatedDict(nodes[1], name, on_change=lambda *_: released.wait(WAIT)) as slow:
        slow.submit("k", 1)
        until(lambda: slow.peek("k"))
        with pytest.raises(TimeoutError, match=r"on_change.* is slow"):
            slow.get("k", timeout=0.1)
        released.set()


def test_stop_iteration_in_apply_does_not_end_an_async_replica(nodes, name):
    async def main():
        async with stateless(nodes[1], name, vsync.AsyncReplica, lambda data: next(iter(data))) as replica:
            with pytest.raises(RuntimeError, match="StopIteration"):
                await replica.write(b"")
            return await replica.write(b"\x07")

    assert asyncio.run(main()) == 7


def test_the_largest_write_fits_into_a_message(nodes, name):
    with stateless(nodes[1], name) as replica:
        assert replica.write(bytes(MAX_WRITE), WAIT) == MAX_WRITE
        with pytest.raises(vsync.MessageTooLarge):
            replica.write(bytes(MAX_WRITE + 1))


def test_every_call_takes_a_value_of_a_million_bytes(nodes, name):
    first, second = bytes(1_000_000), b"2" * 1_000_000

    async def race():
        async with vsync.AsyncReplicatedDict(nodes[2], name) as tasks:
            return await asyncio.gather(*(tasks.compare_and_set("k", second, first) for _ in range(2)))

    with ReplicatedDict(nodes[1], name) as shared:
        shared["k"] = {"a": first, "b": 1}
        assert not shared.compare_and_set("k", first, second)
        assert shared.compare_and_set("k", {"b": 1, "a": first}, second)
        assert sorted(asyncio.run(race())) == [False, True]
        assert shared["k"] == first


def test_a_dictionary_has_the_operators_of_a_dict_and_keeps_its_identity(nodes, name):
    with (
        vsync.connect(nodes[1]) as client,
        ReplicatedDict(client, name) as one,
        ReplicatedDict(nodes[2], name) as two,
    ):
        assert (len(one), bool(one), one == two, len({one, two})) == (0, True, False, 2)
        one["a"], one[0] = None, 2
        assert (two["a"], "a" in two, "b" in two, len(two)) == (None, True, False, 2)
        assert dict(two) == dict(two.items()) == {"a": None, 0: 2}
        assert (list(reversed(two)), list(two.values())) == ([0, "a"], [None, 2])
        for key in two:
            del one[key]
        for operator in (two.__getitem__, two.__delitem__):
            with pytest.raises(KeyError):
                operator("a")


def test_an_async_dictionary_takes_a_node_and_has_the_equivalent_calls(nodes, name):
    async def main():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared:
            await shared.set("a", 7)
            assert (await shared["a"], await shared.contains("a"), await shared.size()) == (7, True, 1)
            assert [key async for key in shared] == ["a"]
            assert (dict(await shared.items()), list(await shared.values())) == ({"a": 7}, [7])
            with pytest.raises(KeyError):
                await shared["b"]
            with pytest.raises(TypeError, match="contains"):
                _ = "a" in shared
        assert shared._replica._calls.group._has_lost_session()

    asyncio.run(main())


def test_the_name_of_a_program_cannot_forge_lines_in_a_divergence(nodes, name, caplog):
    def fail(_):
        raise type("Odd\nError", (Exception,), {})

    with (
        vsync.Client(nodes[1].channel("forger\n\x1b[2J")) as forger,
        stateless(forger, name) as first,
    ):
        first.sync(WAIT)
        with stateless(nodes[2], name, apply=fail) as second:
            second.sync(WAIT)
            first.write(b"x", WAIT)
            with pytest.raises(vsync.Diverged) as caught:
                second.sync(WAIT)
    assert r"forger\n\x1b[2J" in str(caught.value)
    assert all(text.isprintable() for text in [str(caught.value), *caplog.messages])


def test_the_wrong_kind_of_client_is_refused_with_the_right_one(nodes, name):
    async def main():
        async with vsync.AsyncClient(nodes[1]) as client:
            for wrong in client, "unix:///node.sock", object():
                with pytest.raises(TypeError, match=r"vsync\.connect"):
                    ReplicatedDict(wrong, name)
            with pytest.raises(TypeError, match="to_thread"):
                vsync.delete_state(client, name)
        with vsync.connect(nodes[1]) as blocking, pytest.raises(TypeError, match="AsyncClient"):
            await vsync.AsyncReplicatedDict(blocking, name).open()

    asyncio.run(main())


@pytest.mark.parametrize(("function", "result"), [("save", "text"), ("save", None), ("load", None)])
def test_the_error_of_a_stopped_replica_names_the_function_that_has_failed(nodes, name, function, result):
    functions = {"apply": len, "save": bytes, "load": int if function == "load" else len}
    functions |= {"save": lambda: result} if function == "save" else {}
    with vsync.Replica(nodes[1], name, **functions) as replica, pytest.raises(vsync.VsyncError) as raised:
        replica.sync(WAIT)
    assert f"{function} " in str(raised.value).partition("has stopped")[2]


def test_a_function_that_cannot_reach_another_daemon_is_no_loss_of_the_session(nodes, name):
    class NoLockDaemon(vsync.NotConnected):
        """As ``dlm.NotConnected``."""

    def load(_):
        raise NoLockDaemon("no daemon")

    with vsync.Replica(nodes[1], name, apply=len, save=bytes, load=load) as replica:
        with pytest.raises(vsync.VsyncError) as raised:
            replica.sync(WAIT)
        assert not isinstance(raised.value, vsync.NotConnected)
        assert isinstance(raised.value.__cause__, NoLockDaemon)
