"""The rows of the load table about many locks, and about a semaphore with many permits.

One client of node a has the locks, in a lockspace of its own. The bystander is at the same node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import dlm
from dlm.protocol.modes import EX
from tests.lab.lock_bench.load.watching import LoadRow, Watched, watched
from tests.lab.lock_bench.lockers import Holder
from tests.lab.lock_bench.measuring import Bench
from vsync.errors import VsyncError

LOCKS = (10_000, 100_000, 1_000_000)
PERMITS = (100, 1000)
SPACE = "many"
WAIT_S = 900.0


def many_locks(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Raises ``VsyncError``."""
    for count in LOCKS if bench.options.full else LOCKS[:1]:
        for story in (_session, _purge, _release):
            with (
                watched(bench.transport) as scene,
                closing(dlm.connect(scene.cluster["a"].url, space=SPACE)) as client,
            ):
                yield from story(scene, client, count)


def many_permits(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Each permit is taken by a new semaphore object, at the three nodes in turn."""
    for count in PERMITS if bench.options.full else PERMITS[:1]:
        with watched(bench.transport) as scene, ExitStack() as stack:
            clients = [stack.enter_context(closing(dlm.connect(node.url))) for node in scene.cluster.nodes]
            with scene.measure("semaphore: take all permits", count) as row:
                for number in range(count):
                    stack.enter_context(clients[number % 3].semaphore("many", count).acquire(WAIT_S))
            yield row


def _session(scene: Watched, client: dlm.Client, count: int) -> Iterator[LoadRow]:
    cluster = scene.cluster
    with ExitStack() as holders:
        holder, _ = (holders.enter_context(Holder(cluster[name].url, SPACE)) for name in "ab")
        with scene.measure("locks: take, half of them common", count) as row:
            holder.fill("", count)
        yield row
        with scene.measure("locks: list", count) as row:
            if len(client.ls(limit=None)) < count:
                raise VsyncError("the list lacks names")
        yield row
        with scene.measure("locks: a node leaves, and joins", count, ring=False) as row:
            cluster.leave("c")
            cluster.restart("c")
            wait_status(scene, "c", lambda status: status["state"] == "running")
        yield row
        with scene.measure("locks: the session ends", count) as row:
            holders.close()
            _wait_closed(scene)
        yield row


def _purge(scene: Watched, client: dlm.Client, count: int) -> Iterator[LoadRow]:
    with Holder(scene.cluster["a"].url, SPACE) as holder:
        holder.lock_persistent(map(str, range(count)))
    _wait_closed(scene)
    with scene.measure("locks: purge", count) as row:
        if client.purge() != count:
            raise VsyncError("the purge has missed locks")
    yield row


def _release(scene: Watched, client: dlm.Client, count: int) -> Iterator[LoadRow]:
    with Holder(scene.cluster["a"].url, SPACE) as holder:
        holder.lock([str(number) for number in range(count)], EX)
        with scene.measure("locks: release the lockspace by force", count) as row:
            client.release_space(SPACE, force=2)
            wait_status(scene, "a", lambda status: not status["cleaning"])
    yield row


def _wait_closed(scene: Watched) -> None:
    """Wait until the holder's session has ended and its locks are released. The bystander keeps a few."""
    wait_status(scene, "a", lambda status: status["handles"] < 100 and not status["cleaning"])


def wait_status(scene: Watched, node: str, condition: Callable[[dict[str, Any]], bool]) -> None:
    """Wait for a condition on the status of a node's lock service. Raises ``VsyncError``."""

    def holds() -> bool:
        status = scene.cluster.status(node)
        return status is not None and condition(status["services"]["dlm"])

    scene.cluster.wait(holds, f"node {node} has not finished", WAIT_S)
