"""The verbs do the same in memory and with daemons; and what only the cluster in memory can do."""

import asyncio
import contextlib
import os
import random
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
import vsync
import vsync.cli
from dlm.testing.clusters import ClusterError, DaemonCluster, MemoryCluster

long = pytest.mark.long
DAEMONS = pytest.param(DaemonCluster, marks=[long, pytest.mark.live, pytest.mark.timing])


@pytest.fixture(scope="module", params=[MemoryCluster, DAEMONS])
def shared(request):
    with request.param() as cluster:
        yield cluster


@pytest.fixture
def either(shared):
    shared.settle()
    return shared


@pytest.fixture
def memory():
    with MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def frozen(memory):
    with memory.frozen():
        yield memory


@pytest.mark.parametrize("fault", ["partition", "pause"])
@pytest.mark.long(except_every=2)
def test_a_silent_node_is_suspended_and_then_evicted(either, fault):
    told = []
    old = either.connect("a").acquire(fault, on_lost=lambda _, reason: told.append(reason))
    getattr(either, fault)("a")
    either.settle()
    assert old.suspended
    assert either.wait_until(lambda: told) == ["lease"]
    assert either.connect("b").acquire(fault, timeout=30).fence > old.fence
    either.heal() if fault == "partition" else either.resume("a")
    either.settle()
    assert old.lost.reason == "evicted"


@pytest.mark.parametrize(("fault", "reason"), [("kill", "daemon_gone"), ("stop", "leaving")])
def test_a_node_ends_and_comes_back(either, fault, reason):
    locks = either.connect("c")
    old = locks.acquire(fault, keep=False)
    getattr(either, fault)("c")
    assert old.lost.reason == reason
    with pytest.raises(dlm.NotConnected):
        either.connect("c")
    asyncio.run(asyncio.to_thread(either.restart, "c"))  # the node outlives that thread
    either.settle()
    assert locks.acquire(fault, timeout=30).fence > old.fence


def test_locks_come_back_if_nobody_went_on(either):
    held = either.connect("a").acquire("kept")
    either.partition("a", "b")
    either.settle()
    assert held.suspended
    with pytest.raises(ClusterError, match="no node has a quorum"):
        either.break_lock("kept")
    either.partition("c")  # no quorum can form without a
    either.settle()
    assert held.wait_valid(30)
    either.heal()


def test_a_lock_is_broken_from_the_loop_of_its_holder(either):
    async def main():
        async with either.async_client("b", space="s") as locks, either.async_client("c", space="s") as others:
            held = await locks.acquire("x")
            waiting = asyncio.create_task(others.acquire("x"))
            await asyncio.to_thread(either.wait_for_waiters, "x", space="s")
            assert [one.fence for one in either.break_lock("x", space="s")] == [held.fence]
            assert held.lost.reason == "broken"
            assert (await waiting).fence > held.fence
            with pytest.raises(dlm.LockLost):
                await held.release()

    asyncio.run(main())


def test_time_passes_by_itself_and_plain_clients_follow_on(memory):
    with memory.on("b"), dlm.connect() as locks, locks.lock("x"):
        assert [(one.node, one.pid) for one in locks.holders("x")] == [(2, os.getpid())]
    assert os.environ["VSYNC_URL"] == memory.url("a")
    began = memory.now
    memory.wait_until(lambda: memory.now > began + 0.1)


def test_a_frozen_clock_stands_until_it_is_advanced(frozen):
    with ThreadPoolExecutor() as threads, frozen.connect("a").lock("x"):
        job = threads.submit(frozen.connect("b").acquire, "x", timeout=60)
        frozen.wait_for_waiters("x")
        frozen.advance(50)
        began = frozen.now
        with pytest.raises(ClusterError, match="did not become true"):
            frozen.wait_until(job.done, timeout=0.1)
        assert frozen.now - began < 0.01
        frozen.advance(10.1)
        assert isinstance(job.exception(30), dlm.LockTimeout)


@pytest.mark.parametrize("nodes", [1, 3, pytest.param(16, marks=long)])
def test_locks_recipes_and_groups_need_no_time(nodes):
    with MemoryCluster(nodes) as cluster, cluster.frozen():
        one, two = cluster.connect(), cluster.connect(cluster.nodes[-1])
        for locks in [one, one, one, one, two, two, two, one]:
            with locks.lock("x", cache=True, timeout=30), locks.all("y", "z", timeout=30), locks.semaphore("s", 1):
                assert locks.show("x", fresh=True).holders
        with one.counter("n") as here, two.counter("n") as there:
            here.add(1)
            assert there.value == 1
        with one.election("e", "one").campaign(timeout=30):
            assert two.election("e").leader().identity == "one"
        with vsync.connect() as client, client.join("g") as group:
            for _ in range(50):
                group.send(bytes(100_000))
            group.send(b"end")
            assert any(isinstance(event, vsync.Message) and event.data == b"end" for event in group)


@long
def test_never_two_valid_holders(memory):
    """While time jumps, a lease must end for its client before the next grant arrives."""
    handles, over, rng = [], threading.Event(), random.Random(1)

    def work(locks):
        while not over.is_set():
            try:
                with locks.lock("x") as held:
                    assert not [each for each in handles[-5:] if each.fence < held.fence and each.valid]
                    handles.append(held)
                    held.lost.wait()
            except (dlm.LockLost, dlm.NotConnected):
                pass

    clients = {node: memory.connect(node) for node in memory.nodes}
    with ThreadPoolExecutor(3) as threads:
        jobs = [threads.submit(work, locks) for locks in clients.values()]
        try:
            for _ in range(30):
                memory.wait_for_waiters("x", 2)
                (held,) = memory.wait_until(lambda: [each for each in handles if each.valid])
                node = memory.nodes[clients["a"].holders("x")[0].node - 1]
                fault = rng.choice([memory.partition, memory.pause, memory.restart])
                fault(node)
                memory.settle()
                assert not held.valid
                memory.resume(node) if fault == memory.pause else memory.heal()
                memory.settle()
        finally:
            over.set()
            for locks in clients.values():
                locks.close()
            for job in jobs:
                job.result()


@long
def test_commands_reach_the_cluster_in_memory(memory):
    for command in ("vsync status", "vsync check", "dlm ls"):
        subprocess.run([sys.executable, "-m", *command.split()], check=True)
    command = [sys.executable, "-m", "dlm", "run", "job", "--", "sh", "-c", "echo; exec sleep 100"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
        child.stdout.readline()
        memory.advance(10)
        assert memory.connect("b").try_lock("job") is None
        memory.partition("a")
        memory.settle()
        memory.advance(60)  # the keep time
        assert "lease" in child.communicate(timeout=60)[1]


def test_no_fence_agent_runs_in_memory(tmp_path):
    agent = tmp_path / "agent"
    agent.write_text(f"#!/bin/sh\ntouch {tmp_path}/ran\n")
    agent.chmod(0o755)
    config = f"[dlm.lockspace.default]\nfencing = true\n[dlm.fencing.a]\nagent = '{agent}'"
    with MemoryCluster(config=config) as cluster:
        with pytest.raises(dlm.LockLost), cluster.connect("a").lock("x"):
            cluster.kill("a")
        cluster.advance(20)
        assert "dlm.fence_failed" in cluster.report()
    assert not (tmp_path / "ran").exists()


def test_mistakes_are_refused(memory):
    for call, kind, text in [
        (lambda: MemoryCluster(0), ValueError, "from 1 to 16"),
        (lambda: MemoryCluster(config={}), TypeError, "TOML"),
        (lambda: MemoryCluster().heal(), ClusterError, "is not running"),
        (memory.__enter__, ClusterError, "started only once"),
        (lambda: memory.kill("d"), ValueError, "the nodes are a, b, c"),
        (lambda: memory.partition("a", ["a", "b"]), ValueError, "one side only"),
        (memory.partition, ValueError, "all nodes are on one side"),
        (lambda: memory.resume("a"), ClusterError, "it is running"),
        (lambda: memory.advance(float("nan")), ValueError, "finite"),
        (lambda: memory.break_lock("free"), ClusterError, "nobody holds"),
        (lambda: memory.wait_for_waiters("free", timeout=0), ClusterError, "did not reach 1"),
    ]:
        with pytest.raises(kind, match=text):
            call()


def test_a_failure_of_a_core_leaves_no_client_waiting():
    with pytest.raises(ClusterError, match="ZeroDivisionError"), MemoryCluster(1) as cluster:
        locks = cluster.connect()
        assert locks.try_lock("y")
        cluster._hosts["a"].core.request = lambda *_: 1 / 0
        with pytest.raises(BaseException) as caught:
            locks.acquire("x")
    assert caught.type is dlm.NotConnected


def test_a_failure_of_a_core_during_connect_is_raised_there(monkeypatch):
    def connect_and_fail(url, connect=dlm.connect):
        client = connect(url)
        assert client.try_lock("y")
        cluster._hosts["a"].core.request = lambda *_: 1 / 0
        with contextlib.suppress(dlm.NotConnected, dlm.LockTimeout):
            client.acquire("x", timeout=0.1)
        cluster._thread.join()
        return client

    with pytest.raises(ClusterError, match="ZeroDivisionError"), MemoryCluster(1) as cluster:
        monkeypatch.setattr(dlm, "connect", connect_and_fail)
        with pytest.raises(BaseException) as caught:
            cluster.connect()
    assert caught.type is ClusterError


def test_a_cluster_in_memory_uses_up_no_ports(monkeypatch):
    """A process is given each port only once, and a suite may have thousands of tests."""
    monkeypatch.setattr("vsync.testing.local_cluster.PORTS", range(0))
    with MemoryCluster(1) as cluster:
        assert cluster.connect().try_lock("x")


@long
@pytest.mark.parametrize("seed", range(3))
def test_it_settles_after_any_faults(seed):
    rng = random.Random(seed)
    with MemoryCluster(3 + seed % 3) as cluster, cluster.frozen():
        for step in range(40):
            node = rng.choice(cluster.nodes)
            verbs = {"down": ["restart"], "paused": ["resume", "restart"]}.get(cluster._state(node))
            verb = rng.choice(verbs or ["kill", "stop", "pause", "partition", "heal"])
            cluster.heal() if verb == "heal" else getattr(cluster, verb)(node)
            cluster.advance(rng.choice([0, 0.3, 0.9]))
            if rng.random() < 0.5:
                cluster.settle()
                for side in map(cluster._running, cluster._sides):
                    if 2 * len(side) > len(cluster.nodes):
                        with cluster.connect(side[0]) as locks, locks.lock(f"x{step}", timeout=30):
                            pass


def test_a_long_temporary_folder_is_avoided(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / ("x" * 100)))
    with MemoryCluster(1) as cluster:
        assert cluster.connect().try_lock("x")


@pytest.mark.parametrize("kind", [MemoryCluster, DAEMONS])
def test_a_lock_survives_a_graceful_restart(kind):
    with kind() as cluster:
        held = cluster.connect("a").acquire("job")
        cluster.stop("a")
        cluster.restart("a")
        cluster.settle()
        if kind is MemoryCluster:
            cluster.advance(30)
        assert held.valid
        assert cluster.connect("b").try_lock("job") is None


@pytest.mark.parametrize("kind", [MemoryCluster, DAEMONS])
def test_tokens_rise_from_one_cluster_to_the_next(kind):
    tokens = []
    for other in (MemoryCluster, kind, MemoryCluster):
        with other(1) as cluster:
            tokens.append(cluster.connect().acquire("first", keep=False).fence)
            cluster.stop("a")
            cluster.restart("a")
            cluster.settle()
            tokens.append(cluster.connect().acquire("last").fence)
    assert tokens == sorted(set(tokens))


@pytest.mark.long
def test_tokens_rise_from_one_process_to_the_next():
    program = "from dlm.testing.clusters import *\nwith MemoryCluster() as c: print(c.connect().acquire('x').fence)"
    with MemoryCluster() as cluster:
        for _ in range(5):  # ring numbers get ahead of the clock
            cluster.stop("b")
            cluster.restart("b")
            cluster.settle()
        token = cluster.connect().acquire("x").fence
    assert int(subprocess.check_output([sys.executable, "-c", program], timeout=30)) > token


@pytest.mark.parametrize(
    ("config", "lease_ms", "keep_ms"),
    [
        ("history = 5", 2000, 10_000),
        (" [ timing ]  # slow\r\nlease_ms = 2500\r\n[quorum]", 2500, 12_500),
        ("[timing]\nkeep_ms = 0", 2000, 0),
    ],
)
def test_the_config_takes_precedence_over_the_defaults(config, lease_ms, keep_ms):
    with MemoryCluster(1, config=config), vsync.connect() as session:
        settings = session.settings()["settings"]
        assert (settings["timing.lease_ms"], settings["timing.keep_ms"]) == (lease_ms, keep_ms)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3])
def test_locks_survive_a_stop_of_all_nodes(nodes):
    with MemoryCluster(nodes) as cluster:
        held = [cluster.connect(node).acquire(node) for node in cluster.nodes]
        for node in cluster.nodes:
            cluster.stop(node)
        for node in cluster.nodes:
            cluster.restart(node)
        cluster.settle()
        cluster.wait_until(lambda: not cluster._status("a")["services"]["dlm"]["parked"])
        cluster.advance(60)
        assert all(each.valid for each in held)


def test_the_restart_of_a_killed_single_node_lets_the_keep_time_pass():
    with MemoryCluster(1) as cluster, cluster.frozen():
        held = cluster.connect().acquire("job", keep=True)
        cluster.restart("a")
        cluster.advance(3)
        assert cluster.connect().try_lock("job")
        assert not held.valid


def test_the_status_command_works_at_a_node_in_memory(memory, capsys):
    assert vsync.cli.run(["status", "--url", memory.url("a")]) == 0
    assert "127.0.0.1" in capsys.readouterr().out
