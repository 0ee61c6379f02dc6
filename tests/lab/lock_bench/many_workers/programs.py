"""A process with many workers. Each is an asyncio client with a session of its own."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple
from unittest.mock import patch

import dlm
from dlm.recipes.observing import Mirror
from tests.lab.ring_bench.worker_processes import Handler

NAME = "trial"
SHOWN_WARNINGS = 3


class Report(NamedTuple):
    """The workers of one process at one moment."""

    shares: list[int]  #: the number of shards that each serves
    routes: list[int]  #: for each that watches the owners, the hash of what it saw last
    owners: dict[int, int]  #: the worker of each shard that is served
    counts: Counter[str]  #: so far: ``pushes``, their ``rows``, ``serves`` that have begun, and ``warnings``


def hash_of(owners: Mapping[int, int]) -> int:
    """Return a number that is the same in all processes."""
    return hash(frozenset(owners.items()))


class Worker:
    """Serves its shards, and with ``is_routing`` also watches the owners of all."""

    def __init__(self, number: int, url: str, count: int, is_routing: bool, counts: Counter[str]) -> None:
        self.served: set[int] = set()
        self.routes: dict[int, int] = {}
        self._counts, self._locks = counts, dlm.AsyncClient(url)
        self.shards = self._locks.shards(NAME, count)
        self.task = asyncio.create_task(self._run(number, is_routing))

    async def _run(self, number: int, is_routing: bool) -> None:
        async with self._locks, asyncio.TaskGroup() as group:
            watch = group.create_task(self._watch() if is_routing else asyncio.sleep(0))
            await self.shards.run(self._serve, number)
            watch.cancel()

    async def _watch(self) -> None:
        async for owners in self.shards.watch():
            self.routes = owners

    async def _serve(self, shard: dlm.AsyncShard) -> None:
        self._counts["serves"] += 1
        self.served.add(shard.number)
        try:
            await asyncio.Future()
        finally:
            self.served.remove(shard.number)


class Host:
    """The commands of the process. They run in its event loop."""

    def __init__(self, urls: Sequence[str], count: int, is_routing: bool) -> None:
        self._urls, self._count, self._is_routing = urls, count, is_routing
        self._workers: dict[int, Worker] = {}
        self.counts: Counter[str] = Counter()

    async def start(self, numbers: Sequence[int]) -> None:
        for number in numbers:
            url = self._urls[number % len(self._urls)]
            self._workers[number] = Worker(number, url, self._count, self._is_routing, self.counts)

    async def stop(self, number: int) -> None:
        self._workers[number].shards.stop()
        await self._workers.pop(number).task

    async def report(self, has_routes: bool) -> Report:
        workers = self._workers.values()
        for worker in workers:
            if worker.task.done():
                worker.task.result()
        return Report(
            [len(worker.served) for worker in workers],
            [hash_of(worker.routes) for worker in workers if has_routes and self._is_routing],
            {shard: number for number, worker in self._workers.items() for shard in worker.served},
            self.counts.copy(),
        )


@contextmanager
def as_host(urls: Sequence[str], count: int, is_routing: bool) -> Iterator[Handler]:
    """A body for ``Workers``. It prints the first few warnings of the library."""
    host, loop, on_push = Host(urls, count, is_routing), asyncio.new_event_loop(), Mirror._on_push

    def count_push(mirror: Mirror, data: Mapping[str, Any]) -> None:
        host.counts["pushes"] += 1
        host.counts["rows"] += len(data.get("added", ())) + len(data.get("removed", ()))
        on_push(mirror, data)

    def count_warning(record: logging.LogRecord) -> bool:
        host.counts["warnings"] += 1
        return host.counts["warnings"] <= SHOWN_WARNINGS

    def handle(command: str, *arguments: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(getattr(host, command)(*arguments), loop).result()

    (handler := logging.StreamHandler()).addFilter(count_warning)
    logging.getLogger("dlm").addHandler(handler)
    threading.Thread(target=loop.run_forever, daemon=True).start()
    with patch.object(Mirror, "_on_push", count_push):
        yield handle
