"""``synchronized`` and ``once_per`` protect a body that runs later, refuse it, or warn if they cannot tell."""

import asyncio
import contextlib
import functools
import gc
import inspect
import io
import itertools
import os
import sqlite3
import time
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.in_loop import in_loop

YEAR = 366 * 86_400
seen = []  #: for each body that has run, whether the lock was held


@pytest.fixture
def locks(cluster, monkeypatch):
    with cluster.connect() as client, cluster.connect() as observer:
        monkeypatch.setitem(globals(), "is_held", observer.lock("x").locked)
        seen.clear()
        yield client
        client.reset_once("x")


def is_held():
    raise AssertionError("the fixture replaces this function")


def plain(*_):
    seen.append(is_held())


async def coroutine(*_):
    await asyncio.sleep(0)
    plain()


def generator(*_):
    plain()
    yield 1


async def async_generator(*_):
    plain()
    yield 1


def bare(function):
    def call(*args):
        return function(*args)

    return call


def wrapping(function):
    return functools.wraps(function)(bare(function))


class CallableWrapper:
    def __init__(self, function):
        self.function = function

    def __call__(self, *args):
        return self.function(*args)


def in_lambda(function):
    return lambda *args: function(*args)


def stacked(function):
    return wrapping(functools.partial(CallableWrapper(bare(function))))


def then(convert, function):
    def call(*args):
        return convert(function(*args))

    return call


def in_own_coroutine(function):
    def call(*args):
        async def run():
            return await function(*args)

        return run()

    return call


def primed(items):
    next(items)
    return items


def replay(items):
    yield from items


class GeneratorObject:
    def __call__(self, *_):
        yield plain()


class CoroutineObject:
    async def __call__(self, *_):
        plain()


TRANSPARENT = [wrapping, functools.partial, lambda function: wrapping(functools.partial(wrapping(function)))]
OPAQUE = [bare, CallableWrapper, in_lambda, stacked]
HIDERS = TRANSPARENT + OPAQUE
GENERATORS = {
    "generator": generator,
    "async generator": async_generator,
    "context manager": contextlib.contextmanager(generator),
    "async context manager": contextlib.asynccontextmanager(async_generator),
    "object": GeneratorObject(),
}
COROUTINES = {"coroutine": coroutine, "coroutine object": CoroutineObject()}
ITERATORS = {
    "map": lambda items: map(str, items),
    "expression": lambda items: (each for each in items),
    "slice": lambda items: itertools.islice(items, 5),
}
FINISHED = {
    "plain": plain,
    "asyncio.run": then(asyncio.run, coroutine),
    "list": then(list, generator),
    "iterator over a list": then(lambda items: iter(list(items)), generator),
    "inside a context manager": contextlib.contextmanager(replay)([1])(plain),
    "open file": then(lambda _: contextlib.nullcontext(), plain),
}


def each_of(functions):
    return pytest.mark.parametrize("function", functions.values(), ids=functions)


def warnings_in(caplog):
    return [each for each in caplog.records if each.name == "dlm"]


@each_of(GENERATORS | COROUTINES)
def test_a_blocking_client_refuses_a_body_that_runs_later(locks, function):
    for hide in TRANSPARENT:
        with pytest.raises(TypeError, match="after its lock"):
            locks.synchronized("x")(hide(function))()
        with pytest.raises(TypeError, match="without running"):
            locks.once_per("x", YEAR, hide(function), at_most_once=True)
    for hide in HIDERS:
        with pytest.raises(TypeError, match="without running"):
            locks.once_per("x", YEAR, hide(function))
    assert seen == []
    assert locks.once_per("x", YEAR, plain)


@each_of(GENERATORS | COROUTINES)
def test_synchronized_refuses_a_body_behind_any_decorator(locks, function):
    for hide in OPAQUE:
        with pytest.raises(TypeError, match="after its lock"):
            locks.synchronized("x")(hide(function))()
    assert seen == []


def test_an_at_most_once_job_that_may_have_done_work_is_not_repeated(locks):
    for job in (lambda _: plain() or replay([]), functools.wraps(generator)(then(primed, generator))):
        with pytest.raises(TypeError):
            locks.once_per("x", YEAR, job, at_most_once=True)
        assert not locks.once_per("x", YEAR, job, at_most_once=True)
        locks.reset_once("x")
    assert seen == [True, True]


@in_loop
async def test_a_job_that_returns_a_generator_of_the_standard_library_is_recorded(cluster, locks, tmp_path, caplog):
    def in_pool(_):
        with ThreadPoolExecutor(1) as pool:
            return pool.map(plain, [1])

    async with cluster.async_client() as client:
        for job in (in_pool, lambda _: plain() or os.walk(tmp_path)):
            assert [locks.once_per("x", YEAR, job) for _ in range(2)] == [True, False]
            locks.reset_once("x")
            assert [await client.once_per("x", YEAR, job) for _ in range(2)] == [True, False]
            locks.reset_once("x")
    assert seen == [True] * 4
    assert not warnings_in(caplog)


def test_a_coroutine_of_the_standard_library_is_refused(locks):
    with pytest.raises(TypeError):
        locks.once_per("x", YEAR, lambda _: asyncio.to_thread(plain))


@each_of(ITERATORS)
def test_an_iterator_that_may_hide_the_body_is_refused_or_exhausted(locks, function):
    for hidden in functools.wraps(generator)(then(function, generator)), then(function, generator):
        with pytest.raises(TypeError):
            locks.synchronized("x")(hidden)()
    assert locks.once_per("x", YEAR, hidden)
    assert seen == [True]


class Awaitable:
    def __await__(self):
        return coroutine().__await__()


class Stream:
    def __init__(self, items):
        self.items = items

    def __iter__(self):
        return self.items


@each_of({"awaitable": (lambda body: body.close() or Awaitable(), coroutine), "iterable": (Stream, generator)})
def test_an_object_that_may_hide_the_body_is_reported(locks, function, caplog):
    hidden = functools.wraps(function[1])(then(*function))
    locks.synchronized("x")(hidden)()
    with pytest.raises(TypeError):
        locks.once_per("x", YEAR, hidden)
    assert len(warnings_in(caplog)) == 1


@in_loop
async def test_a_blocking_client_refuses_a_task(locks):
    with pytest.raises(TypeError, match=r"dlm\.AsyncClient"):
        locks.synchronized("x")(then(asyncio.create_task, coroutine))()


def test_synchronized_on_a_class_is_refused(locks):
    with pytest.raises(TypeError, match="only the constructor"):
        locks.synchronized("x")(GeneratorObject)


@each_of(GENERATORS)
@in_loop
async def test_an_async_client_refuses_generators_and_context_managers(cluster, locks, function):
    async def returns_it(*args):
        return function(*args)

    async with cluster.async_client() as client:
        for hide in HIDERS:
            with pytest.raises(TypeError):
                await client.synchronized("x")(hide(function))()
        for hidden in [returns_it, *(hide(function) for hide in HIDERS)]:
            with pytest.raises(TypeError, match="without running"):
                await client.once_per("x", YEAR, hidden)
        assert seen == []
        assert await client.once_per("x", YEAR, coroutine)


def in_thread(function):
    return functools.wraps(function)(lambda *_: asyncio.to_thread(function))


def calls_a_coroutine(*_):
    return coroutine()


@each_of(
    COROUTINES | {"inner": in_own_coroutine(coroutine), "by name": calls_a_coroutine, "thread": in_thread(plain)}
)
@in_loop
@pytest.mark.long(except_every=3)
async def test_an_async_client_protects_any_wrapper_that_returns_an_awaitable(cluster, locks, function):
    async with cluster.async_client() as client:
        for hidden in [function, *(hide(function) for hide in HIDERS)]:
            await client.synchronized("x")(hidden)()
            assert await client.once_per("x", YEAR, hidden)
            await client.reset_once("x")
    assert seen == [True] * 2 * (1 + len(HIDERS))


@in_loop
async def test_an_async_client_refuses_a_function_without_an_awaitable(cluster, locks, caplog):
    async with cluster.async_client() as client:
        client.synchronized("x")(plain)
        assert len(warnings_in(caplog)) == 1
        with pytest.raises(TypeError, match=r"dlm\.Client"):
            await client.synchronized("x")(wrapping(plain))()
    assert seen == [True]


@each_of(FINISHED)
@pytest.mark.long(except_every=3)
def test_a_body_that_finishes_under_the_lock_is_accepted(locks, function, caplog):
    for hide in HIDERS:
        locks.synchronized("x")(hide(function))()
    assert not caplog.records
    for hide in HIDERS:
        assert locks.once_per("x", YEAR, hide(function))
        locks.reset_once("x")
    assert seen == [True] * 2 * len(HIDERS)


def test_a_generator_that_a_decorator_has_only_started_is_refused(locks):
    with pytest.raises(TypeError):
        locks.synchronized("x")(functools.wraps(generator)(then(primed, generator)))()


def returning(make):
    async def function():
        return make()

    return function


def slowly():
    time.sleep(0.02)  # long enough for a release that does not wait
    plain()
    return "done"


@in_loop
async def test_synchronized_waits_for_a_returned_future(cluster, locks):
    with ThreadPoolExecutor(2) as pool:
        assert locks.synchronized("x")(lambda: pool.submit(slowly))().result(0) == "done"
        assert locks.synchronized("x")(lambda: pool.submit(pool.submit, slowly))().result(0).done()
        async with cluster.async_client() as client:
            for start in (lambda: pool.submit(slowly), lambda: asyncio.create_task(asyncio.to_thread(slowly))):
                future = await client.synchronized("x")(returning(start))()
                assert future.done()
                assert future.result() == "done"
    assert seen == [True] * 4


@in_loop
async def test_the_failure_of_a_returned_future_stays_in_it(cluster, locks, caplog):
    cancelled = Future()
    cancelled.cancel()
    assert locks.synchronized("x")(lambda: cancelled)() is cancelled
    with ThreadPoolExecutor(1) as pool:
        fail = functools.partial(pool.submit, lambda: slowly() / 0)
        assert isinstance(locks.synchronized("x")(fail)().exception(0), TypeError)
        async with cluster.async_client() as client:
            assert isinstance((await client.synchronized("x")(returning(fail))()).exception(0), TypeError)
    gc.collect(0)
    assert not caplog.records


@in_loop
async def test_a_cancelled_call_holds_its_lock_until_the_returned_task_has_stopped(cluster, locks):
    has_started = asyncio.Event()

    async def work():
        try:
            has_started.set()
            await asyncio.Future()
        finally:
            await asyncio.to_thread(slowly)

    async with cluster.async_client() as client:
        call = asyncio.create_task(client.synchronized("x")(returning(lambda: asyncio.create_task(work())))())
        await has_started.wait()
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
    assert seen == [True]


@each_of(ITERATORS | {"generator": replay, "future": lambda items: done(map(str, items))})
@in_loop
async def test_synchronized_refuses_a_returned_lazy_iterator(cluster, locks, function):
    with pytest.raises(TypeError, match="return a list"):
        locks.synchronized("x")(lambda: function([1]))()
    async with cluster.async_client() as client:
        with pytest.raises(TypeError, match="return a list"):
            await client.synchronized("x")(returning(lambda: function([1])))()


def done(result):
    future = Future()
    future.set_result(result)
    return future


def test_synchronized_returns_files_cursors_and_data(locks):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        for result in (
            io.StringIO(),
            database.execute("select 1"),
            iter([1]),
            range(3),
            {}.keys(),
            itertools.count(),
        ):
            assert locks.synchronized("x")(lambda value: value)(result) is result


def test_a_lazy_proxy_in_a_closure_is_not_touched(locks):
    class Proxy:
        def __call__(self): ...

        def __getattribute__(self, name):
            raise RuntimeError("outside of a request")

    proxy = Proxy()
    assert locks.synchronized("x")(lambda: proxy)() is proxy


def test_once_per_as_a_decorator_names_the_right_form(cluster, locks):
    client = cluster.async_client()
    for each in (locks, client):
        with pytest.raises(TypeError, match=r"once_per\(name, period, job\)"):
            each.once_per("x", YEAR)(plain)
    assert [inspect.iscoroutinefunction(each.once_per) for each in (locks, client)] == [False, True]
    assert locks.once_per(name="x", period=YEAR, job=plain)
