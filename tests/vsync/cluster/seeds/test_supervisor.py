"""What the clients of an embedded node see when the cluster has removed it, and when it stops."""

import asyncio
import contextlib
import os
import queue
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock

import pytest

import dlm
import vsync
from tests.timers import CALM_TABLE, timers
from tests.vsync.cluster.seeds.loopback import new_address, seeded, votes
from tests.waiting import until
from vsync.ipc.reply import wait_until

pytestmark = [pytest.mark.live, pytest.mark.long]

PATIENCE_S = 90


@pytest.fixture(scope="module")
def founder(tmp_path_factory):
    """The only voter of its cluster."""
    directory = tmp_path_factory.mktemp("founder")
    (config := directory / "cluster.toml").write_text('[cluster]\nname = "vsync"\n' + CALM_TABLE)
    with seeded(directory / "a", config=config, remove_after=5) as node:
        yield node


@contextlib.contextmanager
def paused(node):
    if node.pid == os.getpid():
        resumed = threading.Event()
        node._running.post(resumed.wait)
        resume = resumed.set
    else:
        os.kill(pid := node.pid, signal.SIGSTOP)
        resume = lambda: os.kill(pid, signal.SIGCONT)  # noqa: E731
    try:
        yield
    finally:
        resume()


def lead(election, fences):
    for term in election:
        fences.put(term.fence)
        term.ending.wait()


async def use_with_asyncio(node, name, fences, finished):
    """Lead, and at the end return what the dictionaries have."""

    async def lead():
        async for term in election:
            fences.put(term.fence)
            await term.ending.wait()

    async with (
        dlm.AsyncClient(node) as locks,
        vsync.AsyncClient(node) as client,
        vsync.AsyncReplicatedDict(client, name) as of_client,
        vsync.AsyncReplicatedDict(node, name) as of_node,
    ):
        election = locks.election(f"{name}/asyncio")
        leading = asyncio.create_task(lead())
        await asyncio.to_thread(finished.wait)
        election.stop()
        await leading
        return [await each.get("k", timeout=PATIENCE_S) for each in (of_client, of_node)]


@pytest.mark.parametrize("name", ["thread", "process"])
def test_all_clients_continue_after_the_node_was_removed(name, founder, tmp_path):
    node = seeded(tmp_path / name, seeds=founder.config.peers[0].addresses, process=name == "process")
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        use = stack.enter_context
        theirs, their_locks = use(vsync.ReplicatedDict(founder, name)), use(dlm.Client(founder))
        theirs.set("k", "before", timeout=PATIENCE_S)
        taken = their_locks.acquire(name, timeout=PATIENCE_S)

        client = use(vsync.connect(use(node)))
        # A client refuses new locks while the program relies on a lost one, so each role has its own.
        candidate, waiter, holder = (use(dlm.Client(node)) for _ in range(3))
        dictionaries = [use(vsync.ReplicatedDict(each, name)) for each in (node, client)]
        assert [each.get("k", timeout=PATIENCE_S) for each in dictionaries] == ["before"] * 2
        election, terms, finished = candidate.election(name), (queue.Queue(), queue.Queue()), threading.Event()
        stack.callback(election.stop)
        stack.callback(finished.set)
        leading = pool.submit(lead, election, terms[0])
        with_asyncio = pool.submit(asyncio.run, use_with_asyncio(node, name, terms[1], finished))
        waiting = pool.submit(lambda: waiter.acquire(name).release())
        first_fences = [each.get(timeout=PATIENCE_S) for each in terms]
        held, previous = holder.acquire(f"{name}/held"), node.status()["node"]

        with paused(node):
            until(lambda: name not in votes(founder), "the removal")
            theirs.set("k", "during", timeout=PATIENCE_S)

        calls = leading, with_asyncio, waiting
        until(lambda: all(each.qsize() for each in terms) or any(each.done() for each in calls), "the next terms")
        assert not [each.exception() for each in calls if each.done()]
        assert all(each.get() > first for each, first in zip(terms, first_fences, strict=True))
        assert not held.valid
        with contextlib.suppress(dlm.LockLost):
            held.release()
        taken.release()
        waiting.result(PATIENCE_S)
        assert [each.get("k", timeout=PATIENCE_S) for each in dictionaries] == ["during"] * 2
        dictionaries[0].set("k", "after", timeout=PATIENCE_S)
        assert {each.generation for each in dictionaries} == {theirs.generation}
        assert node.status()["node"] != previous
        assert name in votes(founder)
        finished.set()
        election.stop()
        assert (leading.result(PATIENCE_S), with_asyncio.result(PATIENCE_S)) == (None, ["after"] * 2)
    assert node.failure is None


def end_by_stop(node, monkeypatch):
    node.stop()


def end_by_kill(node, monkeypatch):
    os.kill(node.pid, signal.SIGKILL)


def end_between_two_nodes(node, monkeypatch):
    """The cluster seems to have removed the node, and then admits no new one."""
    host, searching = node._running, threading.Event()

    async def find_no_node():
        searching.set()
        return not wait_until(host._stopping.done, None, host._stopping)

    monkeypatch.setattr(host._search, "find_node", find_no_node)
    monkeypatch.setattr(host._search, "must_stop", AsyncMock(return_value=True))
    monkeypatch.setattr(host._runtime, "ask", AsyncMock(return_value={"view": None}))
    assert searching.wait(PATIENCE_S)
    with pytest.raises(dlm.LockTimeout):
        asyncio.run(_acquire(node, timeout=0.3))
    node.stop()


async def _acquire(node, timeout=None):
    await dlm.AsyncClient(node).acquire("x", timeout=timeout)


@pytest.mark.timing
@pytest.mark.parametrize("end", [end_by_stop, end_by_kill, end_between_two_nodes])
def test_calls_without_a_timeout_fail_when_the_node_has_really_stopped(end, tmp_path, monkeypatch, caplog):
    """A new cluster grants no lock at first, so the requests wait."""
    monkeypatch.setattr("vsync.replicas.driver.steps.PATIENCE_S", 10 * PATIENCE_S)
    with ThreadPoolExecutor() as pool, seeded(tmp_path / "a", process=end is end_by_kill) as node:
        locks, shared = dlm.Client(node), vsync.ReplicatedDict(node, "d")
        shared.set("k", 1, timeout=PATIENCE_S)
        waiting = [pool.submit(locks.acquire, "x"), pool.submit(asyncio.run, _acquire(node))]
        end(node, monkeypatch)
        for call in (*waiting, pool.submit(list, locks.election("e"))):
            assert isinstance(call.exception(PATIENCE_S), dlm.NotConnected | dlm.LockLost)
        assert isinstance(pool.submit(shared.get, "k").exception(PATIENCE_S), vsync.NotConnected)
        assert not shared.current
        assert node.wait(PATIENCE_S)
        has_logged = any(record.levelname == "CRITICAL" for record in caplog.records)
        assert has_logged == (node.failure is not None) == (end is end_by_kill)


def test_a_slow_dictionary_catches_up_without_being_dropped_by_the_child_process(tmp_path):
    config = vsync.ClusterConfig("t", 1, (vsync.Peer(1, "a", (new_address(),)),), timers(keep=0))

    async def main(node, writer):
        async with vsync.AsyncReplicatedDict(node, "d") as shared:
            assert await shared.get("k", timeout=PATIENCE_S) == "old"
            first = shared._replica._calls.group
            for _ in range(250):  # this blocks the event loop
                writer.set("large", bytes(100_000), timeout=PATIENCE_S)
            writer.set("k", "new", timeout=PATIENCE_S)
            assert await shared.get("k", timeout=PATIENCE_S) == "new"
            assert not first._has_lost_session()

    node = vsync.Node(config=config, state_dir=tmp_path, process=True)
    with node, vsync.ReplicatedDict(node, "d") as writer:
        writer.set("k", "old", timeout=PATIENCE_S)
        asyncio.run(main(node, writer))
