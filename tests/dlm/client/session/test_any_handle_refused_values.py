"""A release whose value finds no memory frees the lock, invalidates the block, and tells whoever waits."""

import asyncio

import pytest

import dlm
from dlm.testing.clusters import MemoryCluster
from vsync.types.limits import MemoryUse

LARGE = bytes(1000)
KEEP = pytest.mark.parametrize("keep", [False, True], ids=["ordinary", "kept"])


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster(2) as cluster:
        with cluster._control():
            cluster._hosts["a"].core.by_name["dlm"].memory_measured(MemoryUse(2, 99, 1000), 0)
        yield cluster


@pytest.fixture
def next_holder(cluster, request):
    """Keep a block with a small value. Return its name, and a function that says what the next holder reads."""
    rival, name = cluster.connect("b"), request.node.name
    anchor = rival.acquire(name)
    anchor.convert("NL", value=b"old")

    def read():
        with rival.lock(name, timeout=60) as held:
            return held.value, held.value_valid

    yield name, read
    anchor.release()


def block(locks, name, value, keep):
    with locks.lock(name, keep=keep) as held:
        held.value = value


def reentrant_block(locks, name, value, keep):
    with locks.lock(name, keep=keep, reentrant=True), locks.lock(name, keep=keep, reentrant=True) as held:
        held.value = value


def block_of_several(locks, name, value, keep):
    with locks.all(name, "other", keep=keep) as held:
        held[name].value = value


def waiting_release(locks, name, value, keep):
    held = locks.acquire(name, keep=keep)
    held.value = value
    held.release(wait=True)


@KEEP
@pytest.mark.parametrize("write", [block, reentrant_block, block_of_several, waiting_release])
def test_a_refused_value_raises_and_a_small_one_is_written(cluster, next_holder, write, keep):
    locks, (name, read) = cluster.connect("a"), next_holder
    bystander = locks.acquire(f"{name}/bystander", keep=keep)
    with pytest.raises(dlm.InvalidRequest, match="is released") as refusal:
        write(locks, name, LARGE, keep)
    assert (refusal.value.code, read()) == ("too_many", (b"old", False))
    write(locks, name, b"new", keep)
    assert read() == (b"new", True)
    bystander.release()


@KEEP
def test_the_end_of_an_asynchronous_block_raises(cluster, next_holder, keep):
    name, read = next_holder

    async def write():
        async with dlm.AsyncClient(cluster.url("a")).lock(name, keep=keep) as held:
            held.value = LARGE

    with pytest.raises(dlm.InvalidRequest, match="is released"):
        asyncio.run(write())
    assert read() == (b"old", False)


@KEEP
def test_a_release_that_does_not_wait_invalidates_the_block(cluster, next_holder, keep):
    name, read = next_holder
    held = cluster.connect("a").acquire(name, keep=keep)
    held.value = LARGE
    held.release()
    assert read() == (b"old", False)


def test_a_kept_lock_that_misses_the_refusal_does_not_report_a_success(cluster, next_holder, monkeypatch):
    name, read = next_holder
    host = cluster._hosts["a"].core.by_name["dlm"].host
    refuse = type(host).refuse

    def lose(self, session, rid, code, *args, **more):
        refuse(self, session, rid, "lost" if code == "too_many" else code, *args, **more)

    monkeypatch.setattr(type(host), "refuse", lose)
    with pytest.raises(dlm.NotConnected, match="not known"):
        waiting_release(cluster.connect("a"), name, LARGE, True)
    assert read() == (b"old", False)


@KEEP
def test_a_refused_conversion_keeps_the_lock_in_its_mode(cluster, next_holder, keep):
    name, read = next_holder
    with cluster.connect("a").lock(name, keep=keep) as held:
        with pytest.raises(dlm.InvalidRequest, match="cannot grow"):
            held.convert("NL", value=LARGE)
        assert (held.valid, held.mode) == (True, dlm.Mode.EX)
        held.value = b"new"
    assert read() == (b"new", True)


def test_the_unlock_of_libdlm_raises_where_it_waits(cluster, next_holder):
    name, read = next_holder
    with dlm.Lockspace(cluster.connect("a")) as space:
        lksb = space.lock_wait(dlm.Mode.EX, name)
        with pytest.raises(dlm.InvalidRequest, match="is released"):
            space.unlock_wait(lksb.lkid, dlm.Flag.VALBLK, LARGE)
    assert read() == (b"old", False)
