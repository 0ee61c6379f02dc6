"""The processes in which callers run. Each function without an underscore is a body for ``Workers``."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import vsync
from tests.lab.feature_bench.callers import Caller, Record, TaskCaller, Turn
from tests.lab.feature_bench.loads import Load
from tests.lab.feature_bench.recipes.ours import Ours, OursWithTooz
from tests.lab.lock_bench.peers.certificate import Tls
from tests.lab.ring_bench.worker_processes import Handler
from vsync.config.new_cluster import declaration
from vsync.helpers.clock import wall_us


class Program:
    """Runs the recipes of one system, in threads or else in the tasks of a loop."""

    def __init__(self, recipes: object, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._recipes, self._loop = recipes, loop

    def handle(self, command: str, *arguments: Any) -> Any:
        """Call one of the following methods. A turn needs all of them, in their order."""
        return getattr(self, command)(*arguments)

    def begin(self, load: Load, row: str, name: str, has_background: bool) -> bool:
        """Start the background of a turn. Return false if the system has no recipe for the load."""
        if load.needs and isinstance(self._recipes, Ours) and not hasattr(vsync.ReplicatedDict, load.needs):
            return False
        self._turn = Turn(load, row, name)
        self._background = self._prepare(
            load.background, has_background and hasattr(self._recipes, load.background)
        )
        return hasattr(self._recipes, load.recipe)

    def prepare(self, callers: int) -> None:
        """Start the callers, and wait until they are ready."""
        self._callers = self._prepare(self._turn.load.recipe, callers)

    def run(self, start: float, end: float) -> Record:
        """Let the callers work."""
        self._turn.period.set_result((start, end))
        for caller in self._callers:
            caller.result()
        return self._turn.record

    def end(self) -> None:
        """End the background."""
        self._turn.over.set_result(None)
        for caller in self._background:
            caller.result()

    def start(self, function: Callable[..., Any], *arguments: Any) -> Future[None]:
        """Run a function in a new thread or task."""
        if self._loop:
            return asyncio.run_coroutine_threadsafe(function(*arguments), self._loop)
        outcome: Future[None] = Future()
        threading.Thread(target=_run, args=(outcome, function, arguments), daemon=True).start()
        return outcome

    def _prepare(self, recipe: str, count: int) -> list[Future[None]]:
        """Callers prepare one after the other, so that none of them uses a shared object that is half open."""
        outcomes = []
        for _ in range(count):
            caller = (TaskCaller if self._loop else Caller)(self._turn)
            outcomes.append(self.start(getattr(self._recipes, recipe), caller, *self._turn.load.arguments))
            for future in wait([caller.ready, outcomes[-1]], return_when=FIRST_COMPLETED).done:
                future.result()
        return outcomes


def _run(outcome: Future[None], function: Callable[..., Any], arguments: Sequence[Any]) -> None:
    try:
        if coroutine := function(*arguments):
            assert not list(coroutine.__await__()), "only a task may suspend"
    except Exception as error:  # noqa: BLE001 - the future has it
        outcome.set_exception(error)
    else:
        outcome.set_result(None)


@contextmanager
def as_client(target: str | vsync.Node, is_async: bool = False) -> Iterator[Handler]:
    """A client of a daemon or of an embedded node."""
    loop = asyncio.new_event_loop() if is_async else None
    if loop:
        threading.Thread(target=loop.run_forever, daemon=True).start()
    recipes = OursWithTooz(target) if isinstance(target, str) and not is_async else Ours(target, is_async)
    program = Program(recipes, loop)
    program.start(recipes.open).result()
    yield program.handle


@contextmanager
def as_node(config: Path, nodes: int) -> Iterator[Handler]:
    """A program with an embedded node of a new cluster."""
    os.environ.update(declaration(wall_us()))
    with vsync.Node(config=config, state_dir=config.with_suffix("")) as node:
        next(view for view in node.views() if view.primary and len(view.members) == nodes)
        with as_client(node) as handle:
            yield handle


@contextmanager
def as_etcd(ports: Sequence[int], tls: Tls | None) -> Iterator[Handler]:
    """A client of etcd."""
    from tests.lab.feature_bench.recipes.etcd import Etcd

    os.environ["no_proxy"] = "127.0.0.1"  # tooz's driver uses requests, which obeys these two variables
    if tls:
        os.environ["REQUESTS_CA_BUNDLE"] = tls.certificate
    yield Program(Etcd(ports, tls)).handle


@contextmanager
def as_zookeeper(ports: Sequence[int]) -> Iterator[Handler]:
    """A client of ZooKeeper."""
    from tests.lab.feature_bench.recipes.zookeeper import ZooKeeper

    yield Program(ZooKeeper(ports)).handle
