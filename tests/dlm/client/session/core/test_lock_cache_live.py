"""Kept locks through real daemons: clients and daemons that are killed or stopped while a lock is idle."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm import Mode
from tests.dlm.client.live_settings import INSTALLED, LONG_S
from tests.timers import LiveCluster

#: Uses a lock until it is cached, and waits for the end of its input.
KEEPER = """
import dlm, sys
locks = dlm.connect(sys.argv[1])
while not locks._latest_session.cache.hits:
    with locks.lock(sys.argv[2], cache=eval(sys.argv[3])) as held:
        pass
print(held.fence, flush=True)
input()
"""

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(not INSTALLED, reason="vsync is not installed (pip install -e .): no entry points"),
]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LiveCluster]:
    with LiveCluster(3) as cluster:
        yield cluster


@contextlib.contextmanager
def keeper(
    cluster: LiveCluster, name: str, cache: bool | None = True
) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Another process that has an idle lock at node a; the fence it had."""
    command = [sys.executable, "-c", KEEPER, cluster["a"].url, name, str(cache)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            yield process, int(process.stdout.readline())
        finally:
            process.kill()


@pytest.mark.smoke
def test_clients_of_two_daemons_take_turns(cluster: LiveCluster) -> None:
    with dlm.connect(cluster["a"].url) as at_a, dlm.connect(cluster["b"].url) as at_b:
        storage = dlm.FencedResource()
        for turn in range(40):
            locks = (at_a, at_b)[turn % 2]
            for _ in range(50):
                with locks.lock("turns", timeout=LONG_S, cache=True) as held:
                    storage.write(held.fence, b"")
        assert not storage.refused
        assert at_a._latest_session.cache.hits + at_b._latest_session.cache.hits > 1000


@pytest.mark.parametrize(("node", "cache"), [("a", None), ("b", None), ("b", True)])
def test_a_try_gets_the_idle_lock_of_a_stopped_process(cluster: LiveCluster, node: str, cache: bool | None) -> None:
    name = f"tried/{node}/{cache}"
    with keeper(cluster, name, cache) as (process, fence), dlm.connect(cluster[node].url) as locks:
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        with locks.lock(name, timeout=0) as held:
            assert held.fence > fence


@pytest.fixture
def no_tickets(monkeypatch):
    """On a busy machine a block could last long enough for a ticket, which ends the caching of its name."""
    monkeypatch.setattr("dlm.client.session.keeping.keeps.TICKET_AFTER_US", LONG_S * 1_000_000)


def test_threads_cache_by_default_and_exclude_each_other(cluster: LiveCluster, no_tickets) -> None:
    fences = []

    def work(number: int) -> None:
        for turn in range(100):
            with locks.lock(f"thread/{number}", timeout=LONG_S):
                if turn % 10 < 4:
                    with locks.lock("threads", timeout=LONG_S) as held:
                        fences.append(held.fence)
                        os.sched_yield()
                        assert fences[-1] == held.fence

    with dlm.connect(cluster["a"].url) as locks, ThreadPoolExecutor(3) as pool:
        list(pool.map(work, range(3)))
        assert locks._latest_session.cache.hits > 200
    assert fences == sorted(set(fences))


def test_tasks_cache_by_default_and_a_blocked_event_loop_keeps_nothing(cluster: LiveCluster, no_tickets) -> None:
    async def work(locks: dlm.AsyncClient, name: str) -> None:
        for _ in range(100):
            async with locks.lock(name, timeout=LONG_S) as held:
                await asyncio.sleep(0)
        with other.lock(name, timeout=LONG_S) as taken:  # the loop does not run meanwhile
            assert taken.fence > held.fence
            assert await locks.try_lock(name) is None

    async def main() -> None:
        async with dlm.AsyncClient(cluster["a"].url) as locks:
            await asyncio.gather(*(work(locks, f"task/{number}") for number in range(3)))
            assert locks._latest_session.cache.hits > 200

    with dlm.connect(cluster["b"].url) as other:
        asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_child_cannot_make_its_parents_lock_idle(cluster: LiveCluster) -> None:
    with dlm.connect(cluster["a"].url) as locks, dlm.connect(cluster["a"].url) as other:
        held = locks.acquire("forked", timeout=LONG_S, cache=True)
        if not (child := os.fork()):
            try:
                held.release()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert other.try_lock("forked") is None
        held.release()


def test_a_killed_client_leaves_the_value_block_of_its_idle_lock_valid(cluster: LiveCluster) -> None:
    with keeper(cluster, "killed") as (process, fence), dlm.connect(cluster["b"].url) as locks:
        placeholder = locks.acquire("killed", Mode.NL, LONG_S)  # of the value block
        process.kill()
        process.wait()
        with locks.lock("killed", timeout=LONG_S) as held:
            assert held.fence > fence
            assert held.value_valid
        placeholder.release()


@pytest.mark.long
def test_nothing_is_taken_again_while_the_daemon_is_stopped(cluster: LiveCluster) -> None:
    with dlm.connect(cluster["b"].url) as at_b, dlm.connect(cluster["c"].url) as at_c:
        with at_b.lock("frozen", timeout=LONG_S, cache=True) as old:
            pass
        cluster.stop("b")
        try:
            with at_c.lock("frozen", timeout=LONG_S) as new:
                assert new.fence > old.fence
                with pytest.raises(dlm.LockTimeout):
                    at_b.acquire("frozen", timeout=0.1, cache=True)
        finally:
            cluster.cont("b")
        cluster.wait_view(cluster.names)
        with at_b.lock("frozen", timeout=LONG_S, cache=True) as again:
            assert again.fence > new.fence
            again.check()
