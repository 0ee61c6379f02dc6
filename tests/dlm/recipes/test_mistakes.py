"""Forms that programmers know from other lock libraries: each error names the right form."""

import asyncio
import contextlib
from datetime import timedelta
from functools import partial

import pytest

import dlm
import vsync


@pytest.fixture
def client(three):
    return three.client("a")


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
def test_a_lock_object_is_no_decorator(kind):
    for lock in (kind().lock("x"), kind().lock("x", reentrant=True), kind().all("x", "y")):
        with pytest.raises(TypeError, match="synchronized"):
            lock(print)
        assert (lock() if callable(lock) else lock) is lock
    with pytest.raises(TypeError, match="`with`"):
        kind().semaphore("x", 1)(print)


def test_async_with_on_blocking_objects_names_the_async_client(three, client, name):
    async def enter(thing):
        async with thing:
            pass

    with client.lock(name) as held, vsync.Client(three.nodes["a"].channel()) as groups:
        for thing in (client, held, groups, client.lock(name), client.semaphore(name, 1), client.counter(name)):
            with pytest.raises(TypeError, match="use AsyncClient"):
                asyncio.run(enter(thing))
            assert not hasattr(thing, "__aenter__")
            assert not hasattr(thing, "__aexit__")
            assert not isinstance(thing, contextlib.AbstractAsyncContextManager)


def test_a_plain_with_on_async_objects_names_async_with(three, name):
    async def main():
        async with dlm.AsyncClient(three.nodes["a"]) as locks, locks.lock(name) as held:
            for thing in (locks, held, vsync.AsyncClient(), locks.lock(name), locks.semaphore(name, 1)):
                with pytest.raises(TypeError, match="write `async with`"), thing:
                    pass
                assert not hasattr(thing, "__enter__")
                assert not isinstance(thing, contextlib.AbstractContextManager)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("kind", "more", "form"),
    [
        (dlm.Lock, (), "dlm.Client().lock("),
        (dlm.ReentrantLock, ("EX",), "dlm.Client().lock("),
        (dlm.AsyncLock, (), "dlm.AsyncClient().lock("),
        (dlm.Semaphore, (3,), "dlm.Client().semaphore("),
        (dlm.Election, (), "dlm.Client().election("),
        (dlm.AsyncElection, (), "dlm.AsyncClient().election("),
        (dlm.Barrier, (3,), "dlm.Client().barrier("),
        (dlm.Counter, (), "dlm.Client().counter("),
    ],
)
def test_a_class_that_gets_a_name_instead_of_a_client_names_the_method(kind, more, form):
    with pytest.raises(TypeError) as caught:
        kind("name", *more)
    assert form in str(caught.value)


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
def test_missing_attributes_name_the_handle_that_has_them(kind):
    with pytest.raises(AttributeError, match=r"term\.valid"):
        _ = kind().election("x").is_leader
    with pytest.raises(AttributeError, match="on the permit"):
        kind().semaphore("x", 1).release()
    assert not hasattr(kind().election("x"), "anything")


def test_an_unknown_mode_names_the_shared_one():
    with pytest.raises(ValueError, match="PR is shared"):
        dlm.Client().lock("x", mode="shared")


def test_an_event_loop_other_than_asyncio_is_told_the_alternative(tmp_path):
    """Like trio, this drives the coroutine without an asyncio loop."""
    locks = dlm.AsyncClient(tmp_path / "none")
    for call in (locks.lock("x").__aenter__, locks.open, vsync.AsyncClient(tmp_path / "none").__aenter__):
        with pytest.raises(RuntimeError, match=r"trio\.to_thread"):
            call().send(None)


def test_a_failed_try_in_a_with_statement_raises_a_type_error(three, client, name):
    rival, semaphore = three.client("b"), client.semaphore(name, 1)

    async def with_asyncio():
        async with dlm.AsyncClient(three.nodes["a"]) as locks:
            assert await locks.try_lock(name) is None
            with pytest.raises(TypeError):
                async with await locks.try_lock(name):
                    pass

    with rival.lock(name), rival.semaphore(name, 1):
        with pytest.raises(TypeError), client.try_lock(name):
            pass
        with pytest.raises(TypeError), client.try_all(name, "other"):
            pass
        with pytest.raises(TypeError), client.lock(name).acquire(blocking=False):
            pass
        with pytest.raises(TypeError), semaphore.try_acquire():
            pass
        asyncio.run(with_asyncio())


@pytest.mark.parametrize("blocking", [True, False])
def test_a_boolean_timeout_of_a_semaphore_is_refused(client, name, blocking):
    with pytest.raises(TypeError, match="try_acquire"):
        client.semaphore(name, 1).acquire(blocking)


def test_comparing_a_leader_with_a_string_is_refused():
    leader = dlm.Leader("me", 1, 2, 3)
    with pytest.raises(TypeError, match=r"leader\.identity"):
        _ = leader == "me"
    assert leader not in (None, dlm.Leader("me", 2, 2, 3), ("me", 1, 2, 3))
    assert {leader} == {dlm.Leader("me", 1, 2, 3)}


def calls_with_a_mode(locks, held, name, mode):
    """Return every call that takes a mode. Those of an ``AsyncClient`` may return an awaitable."""
    single = locks.lock, locks.acquire, locks.try_lock, locks.synchronized, partial(locks.lock, reentrant=True)
    several = locks.all, locks.acquire_all, locks.try_all
    return [
        *(partial(method, name, mode) for method in single),
        *(partial(method, name, mode=mode) for method in (*single, *several)),
        *(partial(method, (name, mode)) for method in several),
        *(partial(method, (name, "EX"), mode=mode) for method in several),
        partial(held.convert, mode),
    ]


@pytest.mark.parametrize("number", [3, 5, 0, 30, -1, 3.0, True, None, timedelta(seconds=3)], ids=repr)
def test_a_number_is_refused_as_a_mode_in_every_call(three, client, name, number):
    async def main():
        async with dlm.AsyncClient(three.nodes["a"]) as locks, locks.lock(f"{name}/held") as held:
            for call in calls_with_a_mode(locks, held, name, number):
                with pytest.raises(TypeError, match=r"pass a dlm\.Mode"):
                    await call()

    with client.lock(f"{name}/held") as held:
        for call in calls_with_a_mode(client, held, name, number):
            with pytest.raises(TypeError, match=r"pass a dlm\.Mode"):
                call()
        assert held.mode is dlm.Mode.EX
    asyncio.run(main())
    assert client.show(name) is None


def test_a_timeout_in_place_of_the_mode_names_the_keyword():
    with pytest.raises(TypeError, match="timeout=3"):
        dlm.Client().lock("x", 3)


def test_the_timeout_of_a_semaphore_applies_to_acquire(three, client, name):
    async def main():
        async with dlm.AsyncClient(three.nodes["a"]) as locks:
            with pytest.raises(dlm.LockTimeout):
                await locks.semaphore(name, 1, timeout=0.01).acquire()

    semaphore = client.semaphore(name, 1, timeout=0.01)
    with three.client("b").semaphore(name, 1):
        with pytest.raises(dlm.LockTimeout):
            semaphore.acquire()
        with pytest.raises(dlm.LockTimeout) as late:
            semaphore.acquire(0.02)
        assert late.value.timeout == 0.02
        asyncio.run(main())


def test_too_many_names_are_refused_briefly(client, name):
    names = [f"{name}/{number}" for number in range(5000)]
    for method in (client.all, client.acquire_all, client.try_all, dlm.AsyncClient().all):
        with pytest.raises(dlm.InvalidRequest, match=r"^at most 128 names can be locked together, not 5000$"):
            method(*names)
    client.acquire_all(*names[:128], names[0]).release()


def test_a_term_outlives_campaign_but_not_its_loop(client, name):
    election = client.election(name)
    with pytest.raises(dlm.NotHeld):
        next(iter(election)).check()
    with election.campaign(30) as term:
        term.check()


def test_a_lock_a_semaphore_and_an_election_of_one_name_are_independent(three, client, name):
    semaphore, election = three.client("b").semaphore(name, 1, timeout=30), three.client("c").election(name)
    with client.lock(name) as held, semaphore as permit, election.campaign(30) as term:
        assert [held.valid, permit.valid, term.valid] == [True] * 3


def test_the_tokens_of_a_semaphore_are_checked_for_each_permit(client, name):
    semaphore, stored = client.semaphore(name, 2), {}
    for _ in range(2):
        with semaphore as first, semaphore as second:
            for permit in (second, first):
                assert permit.fence > stored.get(permit.number, 0)
                stored[permit.number] = permit.fence
