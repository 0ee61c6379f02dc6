"""The rows of the load table about events that decide many waiting requests.

A client of node c holds the locks, and a client of node a waits for each of them. The bystanders are at node a.
"""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import NamedTuple

import dlm
from dlm.protocol.modes import EX
from tests.lab.lock_bench.load.locks import SPACE, wait_status
from tests.lab.lock_bench.load.watching import WAIT_S, LoadRow, Watched, watched
from tests.lab.lock_bench.lockers import Holder, until
from tests.lab.lock_bench.measuring import Bench
from vsync.errors import RequestFailed, VsyncError
from vsync.ipc import socket_channel as ipc

WAITERS = (2000, 20_000, 100_000)
POLL_S = 0.5  #: a status costs much while many requests wait
GRANTED = "granted"


class _Requests:
    """A session with many waiting requests, each of another owner. It counts their outcomes."""

    def __init__(self, url: str) -> None:
        self._channel = ipc.connect(url, "waiter")
        self.outcomes: Counter[str] = Counter()
        self.replies = 0

    def send(self, names: list[str]) -> None:
        self._channel.call("dlm", "space_open", {"space": SPACE}, WAIT_S)
        for h, name in enumerate(names, 1):
            args = {"h": h, "name": name, "mode": EX, "space": SPACE, "owner": h}
            self._channel.request("dlm", "lock", args, self._count)

    def close(self) -> None:
        self._channel.close()

    def _count(self, _: object, error: Exception | None) -> None:
        self.outcomes[error.code if isinstance(error, RequestFailed) else str(error or GRANTED)] += 1
        self.replies += 1


def _stop(scene: Watched, requests: _Requests, row: LoadRow) -> None:
    scene.cluster.kill("c", signal.SIGTERM)


def _stop_two(scene: Watched, requests: _Requests, row: LoadRow) -> None:
    """Stop node d as soon as node a works on the goodbye of node c."""
    cluster = scene.cluster
    os.kill(cluster["c"].pid, signal.SIGTERM)
    wait_status(scene, "a", lambda status: status["cleaning"] or requests.replies > 0)
    if requests.replies == row.size:
        row.note = "the event was over before the second node stopped"
    cluster.kill("d", signal.SIGTERM)
    cluster.wait(lambda: not cluster["c"].running, "node c has not stopped")


def _release(scene: Watched, requests: _Requests, row: LoadRow) -> None:
    with dlm.connect(scene.cluster["b"].url) as client:
        client.release_space(SPACE, force=2)


class _Event(NamedTuple):
    case: str
    cause: Callable[[Watched, _Requests, LoadRow], None]
    nodes: int
    outcome: str  #: of every request


EVENTS = (
    _Event("waiters: the holder's node stops", _stop, 3, GRANTED),
    _Event("waiters: a second node stops, too", _stop_two, 5, GRANTED),  # the other three have a quorum
    _Event("waiters: forced release", _release, 3, "no_space"),
)


def many_waiters(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Each has a new cluster. Raises ``VsyncError``."""
    for count in WAITERS if bench.options.full else WAITERS[:2]:
        names = [f"shared/{number}" for number in range(count)]  # ``Holder`` needs them to sort after its pin
        for event in EVENTS:
            with (
                watched(bench.transport, event.nodes, sender=True) as scene,
                closing(dlm.connect(scene.cluster["c"].url, space=SPACE)),  # creates the lockspace
                Holder(scene.cluster["c"].url, SPACE) as holder,
                closing(_Requests(scene.cluster["a"].url)) as requests,
            ):
                with Holder(scene.cluster["b"].url, SPACE):
                    holder.lock(names, EX, shared=True)  # this saves a handover for each name
                requests.send(names)
                yield _measure(scene, requests, event, count)


def _measure(scene: Watched, requests: _Requests, event: _Event, count: int) -> LoadRow:
    cluster = scene.cluster

    def queued(node: str) -> bool:
        status = cluster.status(node)
        return status is not None and status["services"]["dlm"]["waiters"] >= count

    until(lambda: requests.replies or all(map(queued, cluster.names)), "requests are not queued", POLL_S)
    if requests.replies:
        raise VsyncError(f"requests do not wait: {dict(requests.outcomes)}")
    with scene.measure(event.case, count, may_lose=True) as row:
        event.cause(scene, requests, row)
        cluster.wait(lambda: requests.replies == count, "requests have no reply")
        cluster.wait_view(cluster.running)
        for node in cluster.running:
            wait_status(scene, node, lambda status: status["state"] == "running" and not status["cleaning"])
    if requests.outcomes[event.outcome] != count:
        raise VsyncError(f"{event.case}: not all requests end as {event.outcome}: {dict(requests.outcomes)}")
    stopped = event.nodes - len(cluster.running)
    row.extra_views = max(0, row.view_changes - stopped)
    return row
