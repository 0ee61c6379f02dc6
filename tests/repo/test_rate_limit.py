"""The manual's rate limit holds, also if callers are interrupted. Its second is shortened here."""

import ast
import asyncio
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest

from dlm.testing.clusters import MemoryCluster
from tests.in_loop import in_loop
from tests.repo.pages import ROOT, blocks

SECOND, LIMIT, CALLERS = 0.05, 5, 20


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster(1) as started:
        yield started


def example(kind, **names):
    """Return the manual's function of this kind, which finds ``names`` as its globals."""
    statements = [each for text, _ in blocks(ROOT / "docs/recipes.md", "python") for each in ast.parse(text).body]
    (function,) = [each for each in statements if isinstance(each, kind) and each.name == "call_vendor"]
    exec(ast.unparse(function), names)
    return names["call_vendor"]


def check(calls):
    """A slow machine only lengthens the intervals."""
    assert len(calls) >= CALLERS // 2
    calls.sort()
    assert min(later - first for first, later in zip(calls, calls[LIMIT:], strict=False)) >= SECOND


def test_the_limit_holds_when_threads_are_interrupted_or_their_calls_fail(cluster):
    calls, sleeps = [], itertools.count()

    def sleep(seconds):
        if next(sleeps) % 2:
            raise TimeoutError  # as from the signal handler of a task queue
        time.sleep(seconds * SECOND)

    def request():
        calls.append(time.monotonic())
        raise ConnectionError

    call_vendor = example(ast.FunctionDef, locks=cluster.connect(), time=SimpleNamespace(sleep=sleep))
    with ThreadPoolExecutor(CALLERS) as pool:
        results = [pool.submit(call_vendor, request) for _ in range(CALLERS)]
    assert {type(each.exception()) for each in results} == {TimeoutError, ConnectionError}
    check(calls)


@in_loop
async def test_the_limit_holds_when_tasks_are_cancelled(cluster):
    calls, sleeps = [], itertools.count()

    async def sleep(seconds):
        if next(sleeps) % 2:
            asyncio.current_task().cancel()
        await asyncio.sleep(seconds * SECOND)

    async def request():
        calls.append(time.monotonic())
        if len(calls) % 2:
            asyncio.current_task().cancel()
        await asyncio.sleep(0)

    async with cluster.async_client() as locks:
        call_vendor = example(ast.AsyncFunctionDef, locks=locks, asyncio=SimpleNamespace(sleep=sleep))
        for task in [asyncio.create_task(call_vendor(request)) for _ in range(CALLERS)]:
            with suppress(asyncio.CancelledError):
                await task
    check(calls)
