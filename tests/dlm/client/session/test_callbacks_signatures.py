"""A callback may have no parameters, and one that cannot work is refused before it is needed."""

import asyncio
import functools
import queue
import threading
from collections import deque
from contextlib import closing
from unittest import mock

import pytest

import dlm
from dlm import Lockspace, Mode
from tests.waiting import until

WAYS = {
    "acquire": lambda locks, callback: locks.acquire("x", on_lost=callback),
    "try_lock": lambda locks, callback: locks.try_lock("x", on_lost=callback),
    "lock": lambda locks, callback: locks.lock("x", on_lost=callback).acquire(),
    "reentrant": lambda locks, callback: locks.lock("x", on_lost=callback, reentrant=True).acquire(),
    "all": lambda locks, callback: locks.all("x", "y", on_lost=callback).acquire(),
    "try_all": lambda locks, callback: locks.try_all("x", "y", on_lost=callback),
}


def decorated(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


async def coroutine(held, reason):
    pass


def generator(held, reason):
    yield


@pytest.fixture
def client(dlm_cluster):
    with closing(dlm.connect()) as locks:
        yield locks


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.long(except_every=3)
def test_on_lost_may_have_no_parameters(client, way):
    stop = threading.Event()
    held = WAYS[way](client, stop.set)
    client.close()
    until(stop.is_set, f"on_lost of {held!r}")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.long(except_every=3)
def test_on_lost_may_cancel_a_task(dlm_cluster, way):
    async def main():
        work = asyncio.create_task(asyncio.Event().wait())
        async with dlm.AsyncClient() as locks:
            held = await WAYS[way](locks, work.cancel)
        await asyncio.wait([work], timeout=30)
        assert work.cancelled()
        assert not held.valid

    asyncio.run(main())


def test_builtins_and_decorated_functions_get_the_arguments_that_they_take(client):
    mutex, items, calls, events = threading.Lock(), deque([1]), {}, queue.SimpleQueue()

    @functools.wraps(lambda service, held, reason: None)
    def injecting(*args):
        events.put(len(args))

    mutex.acquire()
    callbacks = mutex.release, items.clear, calls.setdefault, decorated(lambda: events.put(0)), injecting
    handles = [client.acquire(f"x{number}", on_lost=each) for number, each in enumerate(callbacks)]
    client.close()
    assert {events.get(timeout=30), events.get(timeout=30)} == {0, 2}
    until(lambda: not mutex.locked() and not items and calls == {handles[2]: "session_closed"}, "the builtins")


def test_a_decorated_method_may_have_no_parameters(client):
    class Worker(threading.Event):
        @decorated
        def stop(self):
            self.set()

    worker = Worker()
    client.acquire("x", on_lost=worker.stop)
    client.close()
    until(worker.is_set, "on_lost")


def test_a_wrapper_that_names_the_arguments_gets_them(client):
    reasons = queue.SimpleQueue()

    @functools.wraps(lambda: None)
    def logging_wrapper(held=None, reason=None):
        reasons.put(reason)

    client.acquire("x", on_lost=logging_wrapper)
    client.close()
    assert reasons.get(timeout=30) == "session_closed"


@pytest.mark.parametrize("make", [mock.Mock, mock.MagicMock, mock.create_autospec])
def test_a_callback_may_be_a_mock(client, make):
    callback = make(spec=lambda held, reason: None)
    held = client.acquire("x", on_lost=callback)
    client.close()
    until(lambda: callback.call_args == mock.call(held, "session_closed"), "on_lost")


def test_a_callback_may_be_a_proxy_that_has_every_attribute(client):
    called = threading.Event()

    class Proxy:
        def __getattr__(self, name):
            return Proxy()

        def __call__(self, *args):
            called.set()

    client.acquire("x", on_lost=Proxy())
    client.close()
    until(called.is_set, "on_lost")


def test_on_blocking_and_on_state_may_have_no_parameters(client):
    blocking, changed = threading.Event(), threading.Event()
    assert client.on_state(changed.set) == changed.set
    with client.acquire("x", on_blocking=blocking.set), dlm.connect() as rival, Lockspace(rival) as space:
        space.lock(Mode.EX, "x")
        until(lambda: blocking.is_set() and changed.is_set(), "both callbacks")


def test_the_callbacks_of_a_lockspace_may_have_no_parameters(channel, locks):
    lost, granted, blocking = (threading.Event() for _ in range(3))
    with Lockspace(locks, on_lost=lost.set) as space:
        lkid = space.lock_wait(Mode.EX, "x", ast=granted.set, bast=blocking.set).lkid
        channel.push("blocking", h=lkid, mode=int(Mode.EX))
        until(lambda: granted.is_set() and blocking.is_set(), "ast and bast")
        channel.push("lost", h=lkid, reason="evicted")
        until(lost.is_set, "on_lost")


@pytest.mark.parametrize(
    ("callback", "cause"),
    [
        (lambda held: None, "other parameters"),
        (lambda held, reason, *, more: None, "other parameters"),
        ("stop", "not callable"),
        (coroutine, "only dlm.AsyncClient"),
        (functools.partial(coroutine, None, None), "only dlm.AsyncClient"),
        (generator, "generator function"),
    ],
)
@pytest.mark.long(except_every=3)
def test_a_callback_that_cannot_work_is_refused_when_the_lock_is_requested(client, callback, cause):
    for way in WAYS.values():
        with pytest.raises(TypeError, match=f"on_lost.*{cause}"):
            way(client, callback)
        assert client.show("x") is None


def test_every_kind_of_callback_is_checked(locks):
    def wrong(one, two, three):
        pass

    with Lockspace(locks, poll=True) as space:
        lkid = space.lock_wait(Mode.EX, "converted").lkid
        for name, call in {
            "on_blocking": lambda: locks.acquire("x", on_blocking=wrong).release(),
            "on_lost": lambda: Lockspace(locks, on_lost=wrong).close(),
            "on_state": lambda: dlm.AsyncClient().on_state(wrong),
            "ast": lambda: space.lock(Mode.EX, "y", ast=wrong),
            "bast": lambda: space.convert(lkid, Mode.NL, bast=wrong),
        }.items():
            with pytest.raises(TypeError, match=f"as {name}"):
                call()


def test_an_async_client_accepts_a_coroutine_function_without_parameters(dlm_cluster):
    async def main():
        stop = asyncio.Event()

        async def on_lost():
            stop.set()

        async with dlm.AsyncClient() as locks:
            await locks.acquire("x", on_lost=on_lost)
        assert await asyncio.wait_for(stop.wait(), 30)

    asyncio.run(main())
