"""``contended``: how often one lock goes from one waiter to another.

The waiters are threads of three processes, one process for each node or server. Each waiter has a client of its
own, holds the lock for 1 ms, and asks again at once. A grant to the last holder is no hand-over.
"""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

import dlm
from dlm.bench.measuring import Bench
from dlm.bench.peers.services import ALL_PEERS, ETCD, Acquire, Server, present_peers
from vsync.bench.report.rows import Row, Sample, sample
from vsync.bench.worker_processes import Handler, Workers

__all__ = ["CONTENDED", "RIVALS", "Grant", "contention", "hand_overs"]

CONTENDED = "contended"
RIVALS: Sequence[str] = ("redis-py", "redlock", ETCD, "etcd-grpc", "kazoo", "postgres")
OURS = "vsyncd"
PROCESSES = 3
WAITERS: Sequence[int] = (3, 12, 48)
NAME = "contended"
HOLD_S = 0.001
TURN_S = 1.0
WARM_S = 4.0  #: Java compiles ZooKeeper meanwhile


class Grant(NamedTuple):
    """When a waiter had the lock, and when it had asked, on the clock that all processes share."""

    granted: float
    asked: float
    waiter: tuple[int, int]  #: process and thread


def contention(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    with contextlib.ExitStack() as stack:
        bench.tell("the cluster is started")
        addresses: dict[str, list[Any]] = {OURS: [node.url for node in bench.cluster(stack).nodes]}
        for peer in present_peers(bench.options.peers, RIVALS):
            bench.tell(f"{peer} is started")
            addresses[peer] = stack.enter_context(Server(peer)).ports
        workers = stack.enter_context(Workers((_waiters, (index, addresses)) for index in range(PROCESSES)))
        for system in addresses:
            bench.tell(f"{system} is warmed up")
            _turn(workers, system, PROCESSES, WARM_S if system == "kazoo" else TURN_S)
        for count in WAITERS:
            entrants = {system: partial(_turn, workers, system, count, TURN_S) for system in addresses}
            found = bench.contest(f"{count} waiters", entrants)
            yield from bench.rows(CONTENDED, "hand-overs", found.pop(OURS), found, callers=count)


def _turn(workers: Workers, system: str, count: int, seconds: float) -> Sample:
    threads = count // PROCESSES
    workers.each(system, threads, 0.0)  # makes the clients
    began = time.monotonic()
    grants = workers.each(system, threads, began + seconds)
    return hand_overs([grant for some in grants for grant in some], began)


def hand_overs(grants: Sequence[Grant], began: float) -> Sample:
    """Return the hand-overs a second, and the waits, from the beginning of a turn until its last grant."""
    ordered = sorted(grants)
    count = sum(first.waiter != second.waiter for first, second in itertools.pairwise(ordered))
    waits = [(grant.granted - grant.asked) * 1e6 for grant in ordered]
    return sample(waits, value=count / (ordered[-1].granted - began))


@contextlib.contextmanager
def _waiters(index: int, addresses: dict[str, list[Any]]) -> Iterator[Handler]:
    """The body of a process. ``addresses`` has those of all nodes of each system."""
    clients: dict[str, list[Acquire]] = {system: [] for system in addresses}

    def connect(system: str) -> Acquire:
        if system == OURS:
            return stack.enter_context(dlm.connect(addresses[system][index], name="bench")).acquire
        ports = addresses[system]
        first = index if system != "redlock" else 0  # its clients agree sooner if they ask in the same order
        return ALL_PEERS[system].client(ports[first:] + ports[:first])

    def wait(system: str, until: float, thread: int) -> list[Grant]:
        grants: list[Grant] = []
        while (asked := time.monotonic()) < until or not grants:
            held = clients[system][thread](NAME)
            grants.append(Grant(time.monotonic(), asked, (index, thread)))
            time.sleep(HOLD_S)
            held.release()
        return grants

    def turn(system: str, threads: int, until: float) -> list[Grant]:
        clients[system] += [connect(system) for _ in range(threads - len(clients[system]))]
        with ThreadPoolExecutor(threads) as pool:
            found = pool.map(partial(wait, system, until), range(threads if until else 0))
            return [grant for grants in found for grant in grants]

    with contextlib.ExitStack() as stack:
        yield turn
