"""The bodies of the greedy program and of other users' holders. They also run with the last release."""

from __future__ import annotations

import asyncio
import gc
import itertools
import math
import os
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from threading import Thread

import dlm
from tests.lab.lock_bench.peers.etcd_grpc import AsyncEtcdGrpc, keep_alive, new_lease
from tests.lab.ring_bench.worker_processes import Handler

TIMEOUT_S = 1.0
TICK_S = 0.01
CALLS_PER_TICK = 100  #: a process that cannot keep up must still read its replies
NICENESS = 10  #: the greedy program gets only the CPU time that the daemons and the holders leave
GC_THRESHOLD = 100_000  #: with the default, collections among thousands of waiting calls would limit the rate
GREEDY_USER, OTHER_USER = 54_322, 54_323

Call = tuple[float, float]  #: when it began, and when it was granted
Lock = Callable[[str, Callable[[], None]], Awaitable[None]]  #: locks a name, calls the function, and releases it


class _Greedy:
    """Locks a new name in each call."""

    def __init__(self) -> None:
        self._callers, self._rate, self._started = 0, 0.0, 0
        self._grants: list[Call] = []
        self._running: set[asyncio.Task[None]] = set()
        self._error: BaseException | None = None
        self._names = map(f"greedy/{os.getpid()}/{{}}".format, itertools.count())

    def serve(self, connect: Callable[[], Awaitable[Lock]]) -> Handler:
        """Return a function that sets the load, and returns the calls and the grants since its last use."""
        os.nice(NICENESS)
        gc.set_threshold(GC_THRESHOLD)
        loop = asyncio.new_event_loop()
        Thread(target=loop.run_forever, daemon=True).start()

        async def prepare() -> None:
            self._lock = await connect()

        async def offer(callers: int, rate: float) -> tuple[int, list[Call]]:
            if self._error:
                raise self._error
            result = self._started, self._grants
            self._callers, self._rate, self._started, self._grants = callers, rate, 0, []
            return result

        asyncio.run_coroutine_threadsafe(prepare(), loop).result()
        self._arrivals = asyncio.run_coroutine_threadsafe(self._arrive(), loop)
        return lambda *load: asyncio.run_coroutine_threadsafe(offer(*load), loop).result()

    async def _arrive(self) -> None:
        """Calls arrive at the rate whether or not earlier ones have returned. Otherwise the callers take turns."""
        due, now = random.random(), time.monotonic()  # so that several processes do not call simultaneously
        while True:
            await asyncio.sleep(TICK_S)
            before, now = now, time.monotonic()
            count, due = divmod(due + (now - before) * self._rate, 1)
            for _ in range(min(max(int(count), self._callers - len(self._running)), CALLS_PER_TICK)):
                self._running.add(task := asyncio.create_task(self._call()))
                task.add_done_callback(self._forget)

    async def _call(self) -> None:
        self._started += 1
        with suppress(dlm.DLMError, TimeoutError):
            await self._lock(next(self._names), partial(self._note_grant, time.monotonic()))

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._running.remove(task)
        self._error = self._error or task.exception()

    def _note_grant(self, began: float) -> None:
        self._grants.append((began, time.monotonic()))


def _become(user: int, url: str) -> None:
    """A local client of root would be an operator. The key decides who a remote client is."""
    if url.startswith("unix:") and os.geteuid() == 0:
        os.seteuid(user)


@contextmanager
def greedy(url: str) -> Iterator[Handler]:
    """The body of one process of the greedy program."""

    async def connect() -> Lock:
        # The user may be unable to read the library, so load its modules first.
        async with dlm.AsyncClient(url) as first, first.lock(f"first/{os.getpid()}"):
            pass
        _become(GREEDY_USER, url)
        locks = await dlm.AsyncClient(url, name="greedy", patience=math.inf).open()

        async def lock(name: str, on_grant: Callable[[], None]) -> None:
            async with locks.lock(name, timeout=TIMEOUT_S):
                on_grant()

        return lock

    yield _Greedy().serve(connect)


@contextmanager
def etcd_greedy(port: int) -> Iterator[Handler]:
    """The same for etcd."""

    async def connect() -> Lock:
        return partial(AsyncEtcdGrpc(port).lock, timeout_s=TIMEOUT_S)

    yield _Greedy().serve(connect)


def _count_returns(waits: Sequence[Callable[[], object]]) -> Handler:
    """Call each function in a thread. Return a function that counts those that have returned."""
    futures: list[Future[object]] = [Future() for _ in waits]

    def run(wait: Callable[[], object], future: Future[object]) -> None:
        try:
            future.set_result(wait())
        except Exception as error:  # noqa: BLE001 - the count raises it
            future.set_exception(error)

    for pair in zip(waits, futures, strict=True):
        Thread(target=run, args=pair, daemon=True).start()
    return lambda: len([future.result() for future in futures if future.done()])


@contextmanager
def holders(urls: Sequence[str]) -> Iterator[Handler]:
    """The body of a process with a holder and a leader at each URL. It replies how many were interrupted."""
    with dlm.connect(urls[0]) as first, first.election(f"first/{os.getpid()}").campaign():
        _become(OTHER_USER, urls[0])
    connect = partial(dlm.connect, name="holder", patience=math.inf)
    held = [connect(url).acquire(f"held/{os.getpid()}/{n}") for n, url in enumerate(urls)]
    terms = [connect(url).election(f"leader/{os.getpid()}/{n}").campaign() for n, url in enumerate(urls)]
    yield _count_returns([partial(each.wait_lost, None) for each in held] + [term.ending.wait for term in terms])


@contextmanager
def etcd_holders(ports: Sequence[int], lease_s: int) -> Iterator[Handler]:
    """The same for etcd, with two leases at each member."""
    yield _count_returns(
        [partial(keep_alive, port, new_lease(port, lease_s), lease_s) for port in (*ports, *ports)]
    )
