"""The workers of a deploy. Each function without an underscore is a body for ``Workers``.

A process stands for one host. Each ``start`` is a new worker with a new session, which ``stop`` closes.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, NamedTuple

import dlm
from tests.lab.feature_bench.callers import WAIT_S
from tests.lab.feature_bench.loads import ADDRESS
from tests.lab.ring_bench.worker_processes import Handler

SHARDS = 64
#: For which the workers must be unchanged before ``SetPartitioner`` assigns shards. Its default is 30 s.
TIME_BOUNDARY_S = 0.01


class Span(NamedTuple):
    """A time for which a worker has served a shard, on the clock that all processes share."""

    shard: int
    began: float
    ended: float


class _Worker(ABC):
    """The commands of one process."""

    def __init__(self) -> None:
        self._served: dict[int, None] = {}
        self._spans: list[Span] = []
        self._stack = ExitStack()

    def handle(self, command: str, *arguments: Any) -> Any:
        return getattr(self, command)(*arguments)

    @abstractmethod
    def start(self, name: str) -> None:
        """Start a worker, and leave its graceful stop on the stack."""

    def stop(self) -> None:
        self._stack.close()

    def settled_share(self, workers: int) -> list[int]:
        """Return the shards that it serves, or none if it should have others among so many workers."""
        served = [*self._served.copy()]
        return served if abs(len(served) - SHARDS / workers) < 1 else []

    def take_spans(self) -> list[Span]:
        spans, self._spans = self._spans, []
        return spans

    @contextmanager
    def _serving(self, shard: int) -> Iterator[None]:
        began, self._served[shard] = time.monotonic(), None
        try:
            yield
        finally:
            self._spans.append(Span(shard, began, time.monotonic()))
            del self._served[shard]

    def _in_thread(self, function: Callable[..., object], *arguments: object) -> None:
        """``stop`` waits for the function, and raises its exception."""
        self._stack.callback(self._stack.enter_context(ThreadPoolExecutor(1)).submit(function, *arguments).result)


class _Threads(_Worker):
    def __init__(self, url: str) -> None:
        super().__init__()
        self._url = url

    def start(self, name: str) -> None:
        shards = self._stack.enter_context(dlm.Client(self._url)).shards(name, SHARDS)
        self._in_thread(shards.run, self._serve, ADDRESS)
        self._stack.callback(shards.stop)

    def _serve(self, shard: dlm.Shard) -> None:
        with self._serving(shard.number):
            shard.ending.wait()


class _Tasks(_Worker):
    def __init__(self, url: str) -> None:
        super().__init__()
        self._url = url

    def start(self, name: str) -> None:
        made: Future[dlm.AsyncShards] = Future()

        async def work() -> None:
            async with dlm.AsyncClient(self._url) as locks:
                made.set_result(shards := locks.shards(name, SHARDS))
                await shards.run(self._serve, ADDRESS)

        self._in_thread(asyncio.run, work())
        self._stack.callback(made.result(WAIT_S).stop)

    async def _serve(self, shard: dlm.AsyncShard) -> None:
        with self._serving(shard.number):
            await asyncio.Future()


class _Kazoo(_Worker):
    """A worker at ZooKeeper's leader. It releases its last locks all together, by closing its session."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        super().__init__()
        self._connect = connect

    def start(self, name: str) -> None:
        client = self._stack.enter_context(closing(self._connect()))
        self._stack.callback(client.stop)
        self._changed, self._is_stopping = threading.Event(), False
        self._in_thread(self._work, client, f"/{name}", os.urandom(8).hex())
        self._stack.callback(self._end_work)

    def _end_work(self) -> None:
        self._is_stopping = True
        self._changed.set()

    def _has_changed(self) -> bool:
        """Wait for the event. Return False if the worker stops."""
        self._changed.wait()
        self._changed.clear()
        return not self._is_stopping

    @abstractmethod
    def _work(self, client: Any, path: str, identity: str) -> None: ...


class _KazooLocks(_Kazoo):
    """Rendezvous hashing over ephemeral znodes. A thread waits for each lock, so nothing polls."""

    def _work(self, client: Any, path: str, identity: str) -> None:
        def rank(worker: str, shard: int) -> bytes:
            return hashlib.sha256(f"{worker}/{shard}".encode()).digest()

        self._wanted: tuple[int, set[int]] = 0, set()
        seats: dict[int, tuple[Any, threading.Event]] = {}
        client.create(f"{path}/workers/{identity}", ephemeral=True, makepath=True)
        with ThreadPoolExecutor(2 * SHARDS) as threads:
            self._changed.set()
            while self._has_changed():
                workers = client.get_children(f"{path}/workers", lambda event: self._changed.set())
                mine = {n for n in range(SHARDS) if min(workers, key=lambda each: rank(each, n)) == identity}
                self._wanted = len(workers), mine
                for shard in seats.keys() - mine:
                    self._leave(*seats.pop(shard))
                for shard in mine - seats.keys():
                    seats[shard] = client.Lock(f"{path}/{shard}"), threading.Event()
                    seats[shard][0].assured_path = len(workers) > 1  # the first worker has created it
                    threads.submit(self._own, shard, *seats[shard])
            for seat in seats.values():
                self._leave(*seat)

    def _leave(self, lock: Any, ending: threading.Event) -> None:
        ending.set()
        lock.cancel()

    def _own(self, shard: int, lock: Any, ending: threading.Event) -> None:
        from kazoo.exceptions import CancelledError

        with suppress(CancelledError):
            lock.acquire()
            with self._serving(shard):
                ending.wait()
            if not self._is_stopping:
                lock.release()

    def settled_share(self, workers: int) -> list[int]:
        served = {*self._served.copy()}
        return [*served] if getattr(self, "_wanted", None) == (workers, served) else []


class _KazooPartitioner(_Kazoo):
    def _work(self, client: Any, path: str, identity: str) -> None:
        partitioner = client.SetPartitioner(
            path,
            range(SHARDS),
            identifier=identity,
            time_boundary=TIME_BOUNDARY_S,
            state_change_event=self._changed,
        )
        with ExitStack() as serving:
            while self._has_changed():
                assert not partitioner.failed
                if partitioner.release:
                    serving.close()
                    partitioner.release_set()
                elif partitioner.acquired and not self._served:
                    for shard in partitioner:
                        serving.enter_context(self._serving(shard))


@contextmanager
def as_our_worker(url: str, is_async: bool) -> Iterator[Handler]:
    """Workers with ``shards``."""
    yield (_Tasks if is_async else _Threads)(url).handle


@contextmanager
def as_kazoo_worker(ports: Sequence[int], has_partitioner: bool) -> Iterator[Handler]:
    """Workers with kazoo's locks, or with its ``SetPartitioner``."""
    from tests.lab.feature_bench.recipes.zookeeper import connect, leader

    port = leader(ports)
    yield (_KazooPartitioner if has_partitioner else _KazooLocks)(lambda: connect(port)).handle
