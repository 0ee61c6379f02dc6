"""Registries and shards in the in-memory cluster, as a user's tests would use them."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.testing.clusters import MemoryCluster
from tests.dlm.workers import Worker


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as executor:
        yield executor


@pytest.fixture
def cluster(pool):
    with MemoryCluster() as started:
        yield started


def fences(locks, name):
    return [one.fence for one in locks.holders(name, fresh=True)]


@pytest.mark.parametrize(
    ("client", "options", "seconds"),
    [({}, {}, 600), ({}, {"max_pause": 1}, 30), ({}, {"keep": False}, 120), ({"reconnect": False}, {}, 120)],
)
def test_registrations_and_shards_outlast_any_advance(cluster, pool, client, options, seconds):
    locks = cluster.connect("b", **client)
    worker = Worker(pool, locks, "orders", 3, **options)
    with locks.registry("workers", **options).register():
        before = worker.until_it_has(3), fences(locks, "workers/registry")
        cluster.advance(seconds)
        assert (worker.fences(), fences(locks, "workers/registry")) == before


def test_shards_outlast_an_advance_after_a_restart(cluster, pool):
    worker = Worker(pool, cluster.connect("b"), "orders", 3)
    before = worker.until_it_has(3)
    cluster.stop("b")
    cluster.restart("b")
    cluster.settle()
    cluster.advance(120)
    assert worker.fences() == before


def test_the_shards_of_a_failed_node_pass_on(cluster, pool):
    survivor, victim = (Worker(pool, cluster.connect(node), "orders", 4) for node in "ab")
    cluster.wait_until(lambda: len(survivor.fences()) == len(victim.fences()) == 2)
    own = survivor.fences()
    cluster.kill("b")
    cluster.advance(60)
    assert survivor.until_it_has(4).items() > own.items()


def test_break_lock_knows_both_by_their_names(cluster, pool):
    worker = Worker(pool, cluster.connect("b"), "orders", 2)
    first = worker.until_it_has(2)[0]
    shards = dict(worker.served)
    assert [one.fence for one in cluster.break_lock("orders", fence=first)] == [first]
    assert [shards[0].valid, shards[1].valid] == [False, True]
    worker.until_it_has(2)
    assert len(cluster.break_lock("orders")) == 3
    registry = cluster.connect("c").registry("workers")
    with registry.register("data") as me:
        assert [me.id in one.label for one in cluster.break_lock("workers")] == [True]
        assert cluster.wait_until(registry.members) == {me.id: "data"}


def test_tasks_keep_their_shards_unless_their_event_loop_is_blocked(cluster):
    async def main():
        served = asyncio.Queue()

        async def serve(shard):
            served.put_nowait(shard)
            await asyncio.Event().wait()

        async with cluster.async_client("b") as locks, asyncio.timeout(60):
            shards = locks.shards("orders", 1, max_pause=5)
            worker = asyncio.create_task(shards.run(serve))
            first = await served.get()
            await asyncio.to_thread(cluster.advance, 60)
            assert first.valid
            cluster.advance(6)
            with pytest.raises(dlm.LockLost) as loss:
                first.check()
            assert (loss.value.name, loss.value.reason) == (b"orders", "max_hold")
            second = await served.get()
            await asyncio.to_thread(cluster.break_lock, "orders")
            assert (second.valid, (await served.get()).fence > second.fence) == (False, True)
            shards.stop()
            await worker

    asyncio.run(main())


@pytest.mark.parametrize("fault", ["held", "partition", "kill"])
def test_the_timeout_of_a_registration_names_the_registry(cluster, fault):
    registry = cluster.connect("b").registry("workers")
    held = cluster.connect("a").acquire("workers/registry") if fault == "held" else getattr(cluster, fault)("b")
    cluster.settle()
    with pytest.raises(dlm.LockTimeout) as late, registry.register(timeout=0.1):
        pass
    assert (late.value.name, "workers/" in str(late.value)) == (b"workers", False)
    assert [one.fence for one in late.value.holders] == ([held.fence] if held else [])
