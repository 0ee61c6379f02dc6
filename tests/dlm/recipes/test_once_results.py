"""A job counts as done only when the work in its result is done, too."""

import asyncio
import contextlib
import functools
import itertools
import sqlite3
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor

import pytest

import dlm
from tests.in_loop import in_loop

YEAR = 366 * 86_400
RESULTS = {
    "future": lambda pool, work: pool.submit(work, 0),
    "future of a future": lambda pool, work: pool.submit(pool.submit, work, 0),
    "Executor.map": lambda pool, work: pool.map(work, [0]),
    "map": lambda pool, work: map(work, [0]),
    "expression": lambda pool, work: (work(each) for each in [0]),
    "slice": lambda pool, work: itertools.islice(map(work, [0]), 5),
}
results = pytest.mark.parametrize("result", RESULTS.values(), ids=RESULTS)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(1) as started:
        yield started


def fail(_):
    raise OSError


def hiding_a_generator(result):
    """Return a job that may have left the body of a generator in its result."""

    def generator(_):
        yield

    return functools.wraps(generator)(lambda _: result)


@results
@pytest.mark.long(except_every=3)
def test_the_work_in_a_result_runs_under_the_lock_and_its_failure_leaves_the_job_due(dlm_cluster, pool, result):
    locks, seen = dlm.connect(), []
    with pytest.raises(OSError):
        locks.once_per("x", YEAR, lambda _: result(pool, fail))
    assert locks.once_per("x", YEAR, lambda held: result(pool, lambda _: seen.append(held.valid)))
    assert seen == [True]
    assert not locks.once_per("x", YEAR, fail)


def in_task(pool, work):
    return asyncio.create_task(asyncio.to_thread(work, 0))


@pytest.mark.parametrize("result", [*RESULTS.values(), in_task], ids=[*RESULTS, "task"])
@in_loop
@pytest.mark.long(except_every=3)
async def test_a_task_finishes_the_result_of_its_job_too(dlm_cluster, pool, result):
    async def failing(_):
        return result(pool, fail)

    async def working(held):
        return result(pool, lambda _: seen.append(held.valid))

    seen = []
    async with dlm.AsyncClient() as locks:
        with pytest.raises(OSError):
            await locks.once_per("x", YEAR, failing)
        assert await locks.once_per("x", YEAR, working)
        assert seen == [True]


def test_a_cancelled_future_leaves_the_job_due(dlm_cluster):
    locks, future = dlm.connect(), Future()
    future.cancel()
    with pytest.raises(CancelledError):
        locks.once_per("x", YEAR, lambda _: future)
    assert locks.once_per("x", YEAR, bool)


def test_a_result_that_a_thread_cannot_finish_is_refused(dlm_cluster):
    locks = dlm.connect()
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        for job in (lambda _: loop.create_future(), hiding_a_generator(contextlib.nullcontext())):
            with pytest.raises(TypeError):
                locks.once_per("x", YEAR, job)
    assert locks.once_per("x", YEAR, bool)


def test_a_cursor_a_file_and_an_endless_iterator_are_not_read(dlm_cluster):
    locks = dlm.connect()
    with contextlib.closing(sqlite3.connect(":memory:")) as database, open(__file__) as file:
        for number, result in enumerate([database.execute("SELECT 1"), file, itertools.count(1)]):
            assert locks.once_per(f"x{number}", YEAR, hiding_a_generator(result))
            assert next(result)


class Model:
    """Data that can be iterated but has no length, like a model of pydantic."""

    def __iter__(self):
        yield "id", 7


@in_loop
async def test_a_decorated_coroutine_may_return_any_data(dlm_cluster):
    async def job(_):
        return Model()

    @functools.wraps(job)
    async def traced(held):
        return await job(held)

    async with dlm.AsyncClient() as locks:
        assert [await locks.once_per("x", YEAR, traced) for _ in range(2)] == [True, False]


@in_loop
async def test_the_event_loop_runs_while_a_task_waits_for_the_map_of_a_pool(dlm_cluster, pool):
    def work(_):
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(10)

    loop = asyncio.get_running_loop()
    async with dlm.AsyncClient() as locks:
        assert await locks.once_per("x", YEAR, lambda _: pool.map(work, [0]))


@in_loop
async def test_a_task_can_be_cancelled_while_it_exhausts_an_iterator(dlm_cluster):
    def cancel(_):
        task.cancel()

    async with dlm.AsyncClient() as locks:
        items = map(cancel, range(1000))
        task = asyncio.create_task(locks.once_per("x", YEAR, lambda _: items))
        await asyncio.wait([task])
        assert list(items)


def test_a_job_whose_iterator_yields_unfinished_work_is_not_done(dlm_cluster, pool):
    locks = dlm.connect()
    with pytest.raises(OSError):
        locks.once_per("x", YEAR, lambda _: (pool.submit(fail, each) for each in [0]))
    with pytest.raises(TypeError, match="without running"):
        locks.once_per("x", YEAR, lambda _: map(asyncio.sleep, [0]))
    assert locks.once_per("x", YEAR, bool)
