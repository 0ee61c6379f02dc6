"""A handle is valid for as long as it would be on a real cluster, and never together with its successor."""

import asyncio
import contextlib
import os
import random
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.testing.clusters import DaemonCluster, MemoryCluster

LEASE_S, KEEP_S = 2, 10


@pytest.fixture
def cluster():
    with MemoryCluster() as started, started.frozen():
        yield started


@pytest.mark.parametrize(
    ("fault", "keep", "reason"),
    [
        ("stop", None, "leaving"),
        ("stop", True, "leaving"),
        ("kill", True, "daemon_gone"),
        ("partition", True, "lease"),
        ("pause", True, "lease"),
        ("kill", 4, "daemon_gone"),
        ("partition", 4, "lease"),
    ],
)
@pytest.mark.long(except_every=3)
def test_a_kept_lock_expires_before_the_next_grant(cluster, fault, keep, reason):
    told, keep_s = [], 4 if keep == 4 else KEEP_S
    old = cluster.connect("a").acquire("job", keep=keep, on_lost=lambda _, why: told.append(why))
    cluster.advance(3600)  # the keep time counts from the last lease, which no thread of the client has seen
    began = cluster.now
    getattr(cluster, fault)("a")
    cluster.advance(began + keep_s - cluster.now)
    assert (old.valid, told) == (True, [])
    cluster.advance(LEASE_S + 1)
    assert not old.valid
    assert cluster.wait_until(lambda: told) == [old.lost.reason]
    noticed_first = ("daemon_gone", "evicted") if reason == "leaving" else ()  # docs/reference/codes.md
    assert old.lost.reason in (reason, *noticed_first)
    cluster.advance(60)
    assert cluster.connect("b").try_lock("job").valid
    assert not old.valid


@pytest.mark.parametrize("fault", ["stop", "kill", "partition", "pause"])
@pytest.mark.long(except_every=3)
def test_the_task_of_an_expired_kept_lock_is_cancelled(cluster, fault):
    async def work():
        async with cluster.async_client() as locks, locks.lock("job", keep=True, cancel_on_lost=True) as held:
            await asyncio.to_thread(getattr(cluster, fault), "a")
            cluster.advance(60)
            seen.append(held.valid)
            await asyncio.sleep(30)
            seen.append("not cancelled")

    seen = []
    with pytest.raises(dlm.LockLost):
        asyncio.run(work())
    assert seen == [False]


def test_a_hold_limit_expires_before_the_next_grant(cluster):
    told = []
    old = cluster.connect("a").acquire("job", max_hold=600, on_lost=lambda _, why: told.append(why))

    def succeed():
        return cluster.connect("b").acquire("job").valid, old.valid

    with ThreadPoolExecutor(1) as thread:
        successor = thread.submit(succeed)
        cluster.wait_for_waiters("job")
        cluster.advance(599)
        before = old.valid, old.remaining_hold, successor.done()
        cluster.advance(1.1)
        at_the_limit = old.valid, old.lost.reason, successor.done()
        cluster.advance(20)  # the node allows for clock drift
    assert before == (True, pytest.approx(1, abs=0.1), False)
    assert at_the_limit == (False, "max_hold", False)
    assert successor.result() == (True, False)
    assert cluster.wait_until(lambda: told) == ["max_hold"]


@pytest.mark.parametrize("fault", ["stop", "kill", "partition", "pause", "restart"])
@pytest.mark.long(except_every=3)
def test_a_hold_limit_expires_whatever_happens_to_the_node(cluster, fault):
    old = cluster.connect("a").acquire("job", keep=True, max_hold=6)
    cluster.advance(2)
    getattr(cluster, fault)("a")
    cluster.advance(3.5 if fault != "stop" else 0)
    assert old.valid
    cluster.advance(old.remaining_hold + 0.01)
    assert old.lost.reason == "max_hold"
    cluster.advance(1 if fault == "restart" else 15)
    assert cluster.connect("b").try_lock("job").valid


def test_a_lease_outlasts_any_number_of_days(cluster, monkeypatch):
    monkeypatch.setattr("dlm.testing.clusters.simulated_pages.FAR_US", 100_000_000)
    told = []
    held = cluster.connect().acquire("job", on_lost=lambda _, why: told.append(why))
    cluster.advance(1000)
    assert (held.valid, told) == (True, [])


def test_a_kept_lock_is_valid_again_if_nobody_went_on(cluster):
    held = cluster.connect().acquire("job", keep=True)
    cluster.partition("a", "b")
    cluster.advance(60)
    assert held.suspended
    cluster.partition("c")
    cluster.settle()
    assert held.wait_valid(30)


def test_a_kept_lock_expires_with_its_cluster():
    with MemoryCluster(1):
        locks = dlm.connect()
        held = locks.acquire("job", keep=True)
    with contextlib.closing(locks):
        assert held.lost.wait(30)


def test_the_page_of_a_session_is_closed_with_its_client_or_the_cluster(secluded):
    cluster = secluded

    def descriptors():
        return len(cluster._sockets.pages._pages)

    cluster.connect("a").acquire("job", keep=True)
    cluster.connect("b").close()
    cluster.kill("a")
    assert descriptors() == 1
    with cluster._mutex:  # the cluster's thread updates the pages
        cluster._sockets.pages.close()
    assert descriptors() == 0


@pytest.mark.long
def test_another_process_sees_the_keep_time_expire():
    command = [sys.executable, "-m", "dlm", "run", "job", "--", "sh", "-c", "echo; exec sleep 100"]
    with MemoryCluster() as cluster, subprocess.Popen(command, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        cluster.stop("a")
        cluster.advance(60)
        assert child.wait(30) != os.EX_OK


class Contenders:
    """Threads and tasks that each hold a lock until it is permanently lost, and check the former handles."""

    KEEPS = (None, True, False)

    def __init__(self):
        self.granted = {keep: [] for keep in self.KEEPS}
        self.overlaps = []
        self.over = threading.Event()

    def note(self, keep, held):
        self.overlaps += [(keep, old, held) for old in self.granted[keep] if old.fence < held.fence and old.valid]
        self.granted[keep].append(held)

    def all_are_held(self):
        return all(any(held.valid for held in each) for each in self.granted.values())

    def holds(self, held):
        return (held.valid or held.suspended) and not self.over.is_set()

    def in_thread(self, locks, keep):
        while not self.over.wait(0.02):
            with contextlib.suppress(dlm.DLMError), locks.acquire(str(keep), keep=keep) as held:
                self.note(keep, held)
                while self.holds(held):
                    self.over.wait(0.02)

    async def in_task(self, locks, keep):
        while not self.over.is_set():
            await asyncio.sleep(0.02)
            with contextlib.suppress(dlm.DLMError):
                async with await locks.acquire(str(keep), keep=keep) as held:
                    self.note(keep, held)
                    while self.holds(held):
                        await asyncio.sleep(0.02)


def inject_faults(cluster, contenders, rng, rounds, long_s):
    """Each round has one or two faults, the first of them at a holder's node, and then repairs everything."""
    for first in rng.sample(["stop", "kill", "partition", "pause", "restart"], rounds):
        cluster.wait_until(contenders.all_are_held)
        with cluster.connect() as locks:
            node = cluster.nodes[cluster.wait_until(lambda: locks.holders("True"))[0].node - 1]
        getattr(cluster, first)(node)
        cluster.advance(rng.choice([0, 0.5]))
        if rng.random() < 0.3:
            cluster.partition(node)
        cluster.advance(long_s)
        cluster.settle()
        cluster.wait_until(contenders.all_are_held)
        if rng.random() < 0.5:
            cluster.break_lock(str(rng.choice(Contenders.KEEPS)))
        cluster.heal()
        if first == "pause":
            cluster.resume(node)
        elif first in ("stop", "kill"):
            cluster.restart(node)
        cluster.settle()


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        (MemoryCluster, 0),
        (MemoryCluster, 1),
        pytest.param(DaemonCluster, 0, marks=[pytest.mark.live, pytest.mark.timing]),
    ],
)
def test_no_mix_of_faults_shows_two_valid_exclusive_handles(kind, seed):
    rng, contenders = random.Random(seed), Contenders()

    async def main(cluster):
        threads, tasks = [], []
        async with contextlib.AsyncExitStack() as stack:
            for index, node in enumerate(cluster.nodes):
                if (index + seed) % 2:
                    locks = await stack.enter_async_context(cluster.async_client(node))
                    tasks += [asyncio.create_task(contenders.in_task(locks, keep)) for keep in Contenders.KEEPS]
                else:
                    locks = stack.enter_context(cluster.connect(node))
                    threads += [
                        threading.Thread(target=contenders.in_thread, args=(locks, keep))
                        for keep in Contenders.KEEPS
                    ]
            for thread in threads:
                thread.start()
            try:
                await asyncio.to_thread(
                    inject_faults, cluster, contenders, rng, *((5, 8) if kind is MemoryCluster else (3, 1))
                )
            finally:
                contenders.over.set()
        await asyncio.gather(*tasks, *(asyncio.to_thread(thread.join) for thread in threads))

    with kind(config="[timing]\nkeep_ms = 3000") as cluster:
        asyncio.run(main(cluster))
    assert not contenders.overlaps
    assert min(map(len, contenders.granted.values())) > 1


def test_a_break_lists_a_parked_lock_that_it_has_waited_out(cluster):
    held = cluster.connect("a").acquire("job", keep=True)
    cluster.kill("a")
    assert [holder.fence for holder in cluster.break_lock("job")] == [held.fence]
    assert not held.valid
