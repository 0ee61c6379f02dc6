"""Clients, lock objects and recipes in pickles and copies. Locks never travel with them."""

import asyncio
import copy
import inspect
import os
import pickle
import subprocess
import sys
from contextlib import closing
from datetime import timedelta

import pytest

import dlm
import vsync
from dlm.client import pickling
from tests.in_loop import in_loop


class ShopLocks(dlm.Client):
    def __init__(self, shop):
        super().__init__(space=shop)
        self.shop = shop


def travelled(thing):
    return pickle.loads(pickle.dumps(thing))


@pytest.fixture(autouse=True)
def first_copies(monkeypatch):
    monkeypatch.setattr(pickling, "_first_copies", copies := {})
    yield
    for client in copies.values():
        if isinstance(client, dlm.Client):
            client.close()


@pytest.fixture
def client(dlm_cluster):
    with closing(dlm.connect()) as locks:
        yield locks


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
@pytest.mark.parametrize(
    "options",
    [{}, {"patience": 0, "keep": True}, {"patience": timedelta(seconds=3), "keep": 1, "dropped": "release"}],
)
def test_a_client_keeps_its_arguments(kind, options, tmp_path):
    def arguments(client):
        own = client._connection
        return repr((type(client), own.patience, own.keep, own.dropped, own._socket))

    travelled(kind(tmp_path / "socket", keep=1.0))
    original = kind(tmp_path / "socket", **options)
    assert arguments(travelled(travelled(original))) == arguments(original)


def test_the_copy_has_a_session_of_its_own_and_none_of_the_locks(dlm_cluster):
    with dlm.connect(name="parent") as client, client.lock("x", reentrant=True):
        twin = travelled(client)
        with pytest.raises(dlm.LockTimeout):
            twin.lock("x", timeout=0, reentrant=True).acquire()
        with twin.lock("y"):
            assert [holder.program for holder in client.holders("y")] == ["parent"]


def test_lockspace_views_and_subclasses_keep_their_lockspace(client):
    root, view = travelled((client, client.space("shop")))
    shop = travelled(ShopLocks("shop"))
    assert (root.space_name, view.space_name, shop.space_name, shop.shop) == ("default", "shop", "shop", "shop")
    with root.lock("x") as held:
        with view.lock("x"):
            assert shop.try_lock("x") is None
        view.close()
        assert held.valid


def test_an_async_client_and_its_objects_work_in_each_task(client):
    async def task(locks, lock):
        async with locks, lock:
            assert lock._cancels
            return client.try_lock("x")

    locks = dlm.AsyncClient()
    for _ in range(3):
        assert asyncio.run(task(*travelled((locks, locks.lock("x", cancel_on_lost=True))))) is None


def test_copies_that_are_not_collected_share_one_connection(client):
    copies = [travelled(client).open() for _ in range(20)]
    assert len({twin.fileno() for twin in copies}) == 1


def test_a_task_that_closes_its_client_does_not_affect_the_next_task(client):
    for _ in range(2):
        with travelled(client) as twin, twin.lock("x") as held:
            assert held.valid
    assert client.state == "open"


def test_clients_with_a_single_session_do_not_share_it(dlm_cluster):
    with travelled(dlm.Client(reconnect=False)) as one, travelled(dlm.Client(reconnect=False)) as two:
        assert one.open().fileno() != two.open().fileno()


def test_clients_that_cannot_travel_refuse(three, locks):
    watched = dlm.Client()
    watched._connection.on_state.append(print)
    refusing = {three.client("a"): "embedded", dlm.AsyncClient(three.nodes["a"]): "embedded", locks: "open channel"}
    for client, cause in (refusing | {watched: "on_state"}).items():
        with pytest.raises(TypeError, match=cause):
            pickle.dumps(client.lock("x"))


@pytest.mark.parametrize("clone", [travelled, copy.deepcopy])
def test_lock_objects_travel_without_their_locks(client, clone):
    for lock in (client.lock("x", "PW", 7), client.lock("x", reentrant=True), client.all("x", "y")):
        lock.acquire()
        twin = clone(lock)
        assert repr(twin) == repr(lock)
        if clone is travelled or not isinstance(lock, dlm.ReentrantLock):  # that belongs to client and thread
            with pytest.raises(dlm.NotHeld):
                twin.release()
        lock.release()
        with twin as held:
            assert held.valid


def test_semaphores_and_barriers_travel_without_their_permits(client):
    semaphore = client.semaphore("s", 2, timeout=60)
    permit = semaphore.__enter__()
    twin = travelled(semaphore)
    with twin as second:
        assert {permit.number, second.number} == {0, 1}
        assert twin.try_acquire() is None
    with pytest.raises(dlm.NotHeld):
        twin.__exit__(None, None, None)
    semaphore.__exit__(None, None, None)
    assert travelled(client.barrier("b", 1, timeout=60)).wait() == 0


def test_elections_and_counters_refuse(client):
    for recipe in (client.election("e"), client.counter("c")):
        with pytest.raises(TypeError, match="pass the client and the name"):
            pickle.dumps(recipe)
        assert copy.copy(recipe).name == recipe.name


@pytest.mark.parametrize("clone", [pickle.dumps, copy.copy, copy.deepcopy])
@pytest.mark.long(except_every=3)
def test_handles_refuse(client, clone):
    async def with_asyncio():
        async with dlm.AsyncClient() as locks, locks.lock("x") as held:
            clone(held)

    for block in (
        client.lock("x"),
        client.all("x", "y"),
        client.semaphore("s", 1),
        client.election("e").campaign(),
    ):
        with block as held, pytest.raises(TypeError, match="fencing token"):
            clone(held)
    with pytest.raises(TypeError, match="fencing token"):
        asyncio.run(with_asyncio())


def test_a_shallow_copy_shares_the_session_and_the_locks(three, name):
    client = three.client("a")
    assert copy.copy(client)._connection is client._connection
    assert copy.deepcopy({"locks": client})["locks"] is client
    lock = client.lock(name)
    held = lock.acquire()
    copy.copy(lock).release()
    assert held.released


IN_A_POOL = """
import multiprocessing, sys, dlm
def add(lock):
    with lock, open(sys.argv[1], "r+") as file:
        number = int(file.read())
        file.seek(0)
        file.write(str(number + 1))
locks = dlm.connect()
with multiprocessing.get_context("fork").Pool(3) as pool:
    pool.map(add, [locks.lock("count", timeout=60)] * 150, chunksize=1)
"""


@pytest.mark.long
def test_tasks_of_a_process_pool_exclude_each_other_through_a_pickled_lock(dlm_cluster, tmp_path):
    (count := tmp_path / "count").write_text("0")
    subprocess.run([sys.executable, "-c", IN_A_POOL, count], env=os.environ, check=True, timeout=90)
    assert count.read_text() == "150"


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
def test_a_bound_method_arrives_as_the_same_method(kind):
    """As in ``pool.submit(barrier.wait)``. Pickle finds a method by its ``__name__``."""
    client = kind()
    objects = client.lock("x"), client.lock("x", reentrant=True), client.all("x", "y")
    for each in (client, *objects, client.semaphore("x", 1), client.barrier("x", 1)):
        for name, function in inspect.getmembers(type(each), inspect.isfunction):
            if not name.startswith("_") and inspect.ismethod(method := getattr(each, name)):
                assert travelled(method).__func__ is method.__func__, function


def as_it_is(locks):
    return locks


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        (as_it_is, as_it_is, "session_closed"),
        (lambda locks: locks.space("shop"), as_it_is, "space_closed"),
        (as_it_is, lambda locks: locks.space("shop"), "space_closed"),
        (as_it_is, lambda locks: locks.space("default"), "space_closed"),
    ],
    ids=["client", "pickled view", "view of a copy", "default view of a copy"],
)
def test_closing_a_copy_releases_only_its_own_locks(client, before, after, reason):
    rival, theirs = after(before(client)), after(travelled(before(client)))
    with theirs.lock("in a block") as in_block, theirs.acquire("theirs") as held:
        for _ in range(5):  # until the lock is cached
            with closing(after(travelled(before(client)))) as mine:
                own = mine.acquire("mine", timeout=30)
            assert own.lost.reason == reason
            assert held.valid
            assert in_block.valid
        assert rival.try_lock("theirs") is None
        rival.acquire("mine", timeout=30).release()


def test_closing_a_copy_ends_its_views_recipes_and_dictionaries(client):
    mine, theirs = travelled(client), travelled(client)
    own_entries, their_entries = mine.dictionary("d"), theirs.dictionary("d")
    with mine.space("shop") as shop:
        kept = mine.acquire("kept")
        shop.close()
    assert kept.valid
    handles = kept, shop.acquire("x"), mine.acquire_all("y", "z"), mine.semaphore("s", 1).acquire()
    term = mine.election("e").campaign()
    mine.lock("reentrant", reentrant=True).acquire()
    mine.close()
    mine.close()
    assert not any(held.valid for held in (*handles, term))
    with client.all("kept", "y", "z", "reentrant", timeout=30), client.semaphore("s", 1, 30):
        client.space("shop").acquire("x", timeout=30).release()
        client.election("e").campaign(30).resign()
    their_entries["key"] = 1
    with pytest.raises(vsync.VsyncError):
        own_entries["key"] = 2


@in_loop
async def test_closing_an_async_copy_releases_only_its_own_locks(dlm_cluster):
    theirs = travelled(dlm.AsyncClient())
    async with theirs.lock("in a block") as in_block, await theirs.acquire("theirs") as held:
        for _ in range(5):
            mine = travelled(dlm.AsyncClient())
            own = await mine.acquire("mine", timeout=30)
            await mine.close()
            assert own.lost.reason == "session_closed"
            assert held.valid
            assert in_block.valid
