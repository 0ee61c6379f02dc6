"""How a replica closes, and how it survives or reports the end of an embedded session."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import time

import pytest

import vsync
from tests.mutation import fails_with, reverted
from tests.vsync.cluster.seeds.loopback import new_address
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.waiting import until
from vsync import AsyncReplicatedDict, ReplicatedDict
from vsync.client.membership import Membership
from vsync.ipc.aio import LoopChannel
from vsync.replicas.driver import flows
from vsync.replicas.driver.flows import Driver
from vsync.services.states import service


@pytest.fixture
def node(tmp_path):
    with Nodes(tmp_path, 1) as nodes:
        yield nodes[1]


@pytest.fixture
def stayer(node):
    with ReplicatedDict(node, "d") as shared:
        shared.set("k", "old", timeout=WAIT)
        yield shared


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
@fails_with(reverted(Driver._finish, "None if timeout is None", "FINISH_S if True"))
def test_close_without_a_timeout_waits_for_all_submitted_writes(node, stayer, monkeypatch, kind):
    monkeypatch.setattr(flows, "FINISH_S", 0)

    def with_threads():
        shared = ReplicatedDict(node, "d", on_change=lambda *_: time.sleep(0.002))
        futures = [shared.submit(key, bytes(20_000)) for key in range(40)]
        shared.close(timeout=None)
        return shared, futures

    async def with_asyncio():
        shared = await AsyncReplicatedDict(node, "d").open()
        futures = [shared.submit(key, bytes(20_000)) for key in range(40)]
        await shared.close(timeout=None)
        return shared, futures

    try:
        shared, futures = with_threads() if kind == "threads" else asyncio.run(with_asyncio())
    except TimeoutError:
        raise AssertionError("close has given up") from None
    assert [future.result() for future in futures] == [False] * 40
    assert (shared.handed_over, len(stayer)) == (True, 41)


def test_close_leaves_even_if_the_submitted_writes_time_out(node, stayer, monkeypatch):
    shared = ReplicatedDict(node, "d")
    shared.copy(timeout=WAIT)
    monkeypatch.setattr(shared._replica._calls.member.outbox, "_write", lambda: None)
    monkeypatch.setattr(flows, "FINISH_S", 0.05)
    future = shared.submit("k", "never sent")
    with pytest.raises(TimeoutError):
        shared.close(timeout=0)
    assert (shared.handed_over, type(future.exception(WAIT)), stayer["k"]) == (False, vsync.NotMember, "old")
    shared.close()


@pytest.mark.parametrize("closes", [True, False], ids=["async with", "never closed"])
@fails_with(reverted(Driver.run, "if self._was_cancelled:", "if True:"))
def test_a_shutdown_that_cancels_all_tasks_finishes_the_writes(node, stayer, closes):
    shared = AsyncReplicatedDict(node, "d")

    async def main():
        await shared.open()
        try:
            await shared.copy(timeout=WAIT)
            shared.submit("k", "new")
            asyncio.get_running_loop().call_soon(sys.exit)
            await asyncio.Event().wait()
        finally:
            if closes:
                await shared.close()

    with pytest.raises(SystemExit):
        asyncio.run(main())
    assert (shared.handed_over, stayer["k"]) == (True, "new")


def test_a_replica_whose_task_is_cancelled_before_its_first_turn_leaves_its_group(node):
    async def main():
        shared = await AsyncReplicatedDict(node, "d").open()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await shared.close(timeout=None)

    asyncio.run(main())
    with vsync.connect(node) as client:
        until(lambda: not client.groups().get("d"))


@fails_with(reverted(LoopChannel._interrupted, '"group" in self._push_handlers', "False"))
def test_a_copy_that_has_lost_an_event_to_a_signal_handler_is_not_current(node, stayer, monkeypatch):
    shared, loop = AsyncReplicatedDict(node, "d"), asyncio.new_event_loop()
    try:
        loop.run_until_complete(shared.open())
        loop.run_until_complete(shared.copy(timeout=WAIT))
        group = shared._replica._calls.group
        monkeypatch.setattr(group, "_on_state_push", lambda *_: sys.exit())
        stayer["k"] = "new"
        with pytest.raises(SystemExit):
            loop.run_forever()
        monkeypatch.setattr(group, "_on_state_push", Membership._on_state_push.__get__(group))
        assert not shared.current
        assert loop.run_until_complete(shared.get("k", timeout=WAIT)) == "new"
    finally:
        loop.run_until_complete(shared.close())
        loop.close()


def test_a_blocked_event_loop_queues_a_bounded_amount_from_a_thread_node_and_catches_up(node, stayer, monkeypatch):
    monkeypatch.setattr(service, "CREDIT_BYTES", 100_000)

    async def main():
        async with vsync.AsyncClient(node) as client, AsyncReplicatedDict(client, "d") as shared:
            await shared.copy(timeout=WAIT)
            channel = shared._replica._calls.group._channel
            for _ in range(50):  # this blocks the event loop
                stayer.set("large", bytes(10_000), timeout=WAIT)
            stayer.set("k", "new", timeout=WAIT)
            queued = len(channel._inbox)
            await (await client.join("the client is still open")).leave()
            return queued, await shared.get("k", timeout=WAIT), channel.end_reason

    queued, *outcome = asyncio.run(main())
    assert queued < 25
    assert outcome == ["new", None]


def test_a_blocked_event_loop_keeps_what_cannot_reconnect_to_a_thread_node(node, stayer, monkeypatch):
    monkeypatch.setattr(service, "CREDIT_BYTES", 100_000)

    async def main():
        async with (
            vsync.AsyncClient(node) as client,
            AsyncReplicatedDict(node, "d", reconnect=False) as shared,
        ):
            await shared.copy(timeout=WAIT)
            reader = await client.join("g")
            with node.join("g") as sender:
                for number in range(30):  # this blocks the event loop
                    sender.send(bytes(10_000), wait=True, timeout=WAIT)
                    stayer.set("k", [number, bytes(10_000)], timeout=WAIT)
            events = [await reader.receive(WAIT) for _ in range(32)]
            return sum(isinstance(event, vsync.Message) for event in events), (await shared.get("k"))[0]

    assert asyncio.run(main()) == (30, 29)


def test_closing_a_client_of_a_thread_node_stops_its_replicas(node):
    async def main():
        async with vsync.AsyncClient(node) as client:
            shared = await AsyncReplicatedDict(client, "d").open()
            await shared.set("k", 1, timeout=WAIT)
            with pytest.raises(vsync.RequestFailed) as refusal:
                await AsyncReplicatedDict(client, "d").open()
            assert refusal.value.code == "exists"
        with pytest.raises(vsync.NotConnected):
            await shared.get("k", timeout=WAIT)
        with pytest.raises(vsync.NotConnected):
            await AsyncReplicatedDict(client, "other").open()

    asyncio.run(main())


@pytest.mark.parametrize("closes", [True, False], ids=["closed", "never closed"])
def test_a_shutdown_ends_although_the_node_does_not_answer(node, monkeypatch, closes):
    monkeypatch.setattr(flows, "FINISH_S", 0.05)
    monkeypatch.setattr("vsync.replicas.driver.steps.FINISH_S", 0.2)

    async def main():
        shared = await AsyncReplicatedDict(node, "d").open()
        await shared.copy(timeout=WAIT)
        monkeypatch.setattr(shared._replica._calls.group._channel, "_transmit", lambda *_: None)
        if closes:
            await shared.close(timeout=0.05)
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        _, pending = await asyncio.wait(tasks, timeout=WAIT)
        assert not pending

    asyncio.run(main())


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "stopped"])
def test_a_replica_logs_an_error_only_if_its_embedded_node_has_failed(tmp_path, caplog, is_killed):
    caplog.set_level(logging.INFO, "vsync")
    config = vsync.ClusterConfig("t", 1, (vsync.Peer(1, "a", (new_address(),)),))
    with vsync.Node(config=config, state_dir=tmp_path, process=True) as node, ReplicatedDict(node, "d") as shared:
        shared.set("k", 1, timeout=WAIT)
        os.kill(node.pid, signal.SIGKILL) if is_killed else node.stop()
        (record,) = until(lambda: [each for each in caplog.records if "'d' has stopped" in each.getMessage()])
        assert (record.levelno, shared.current) == (logging.ERROR if is_killed else logging.INFO, False)


def test_a_replica_of_a_client_that_cannot_dial_again_stops_with_its_session(node):
    with vsync.Client(node.channel()) as client, ReplicatedDict(client, "d") as shared:
        shared.set("k", 1, timeout=WAIT)
        node.stop()
        with pytest.raises(vsync.NotConnected):
            shared.get("k", timeout=WAIT)
