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
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import dlm
from tests.lab.lock_bench.measuring import Bench, Daemons, Spent
from tests.lab.lock_bench.pairs import with_timeout
from tests.lab.lock_bench.peers.certificate import Tls
from tests.lab.lock_bench.peers.services import ETCD, Acquire, Server, client_of, present_peers
from tests.lab.ring_bench.report.rows import Row, Sample, sample
from tests.lab.ring_bench.worker_processes import Handler, Workers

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
        systems = {OURS: stack.enter_context(Waiters(bench.cluster(stack)))}
        for peer in present_peers(bench.options.peers, RIVALS):
            bench.tell(f"{peer} is started")
            systems[peer] = stack.enter_context(Waiters(stack.enter_context(Server(peer))))
        for system, waiters in systems.items():
            bench.tell(f"{system} is warmed up")
            waiters.measure(PROCESSES, WARM_S if system == "kazoo" else TURN_S)
        for count in WAITERS:
            entrants = {system: partial(waiters.measure, count, TURN_S) for system, waiters in systems.items()}
            found = bench.contest(f"{count} waiters", entrants)
            yield from bench.rows(CONTENDED, "hand-overs", found.pop(OURS), found, callers=count)


class Waiters(Workers):
    """The processes whose threads wait for the lock, at our daemons or at the servers of a peer."""

    def __init__(self, servers: Daemons | Server) -> None:
        self._daemons = servers if isinstance(servers, Daemons) else None
        if isinstance(servers, Daemons):
            super().__init__((_waiters, (index, OURS, servers.urls)) for index in range(PROCESSES))
        else:
            super().__init__(
                (_waiters, (index, servers.peer, servers.ports, servers.tls)) for index in range(PROCESSES)
            )

    def measure(self, count: int, seconds: float) -> Sample:
        """Return the hand-overs per second between ``count`` waiters, and the daemons' work for each grant."""
        threads = count // PROCESSES
        self.each(threads, 0.0)  # makes the clients
        before = self._daemons.spent() if self._daemons else Spent()
        began = time.monotonic()
        grants = [grant for some in self.each(threads, began + seconds) for grant in some]
        costs = self._daemons.spent_since(before).per_operation(len(grants)) if self._daemons else {}
        return replace(hand_overs(grants, began), **costs)


def hand_overs(grants: Sequence[Grant], began: float) -> Sample:
    """Return the hand-overs a second, and the waits, from the beginning of a turn until its last grant."""
    ordered = sorted(grants)
    count = sum(first.waiter != second.waiter for first, second in itertools.pairwise(ordered))
    waits = [(grant.granted - grant.asked) * 1e6 for grant in ordered]
    return sample(waits, value=count / (ordered[-1].granted - began))


@contextlib.contextmanager
def _waiters(index: int, system: str, addresses: list[Any], tls: Tls | None = None) -> Iterator[Handler]:
    """The body of a process. ``addresses`` has the URL of each of our nodes, or the port of each of a peer's."""
    clients: list[Acquire] = []

    def connect() -> Acquire:
        if system == OURS:
            return with_timeout(
                stack.enter_context(contextlib.closing(dlm.connect(addresses[index], name="bench")))
            )
        first = index if system != "redlock" else 0  # its clients agree sooner if they ask in the same order
        return client_of(system, addresses[first:] + addresses[:first], tls)

    def wait(until: float, thread: int) -> list[Grant]:
        grants: list[Grant] = []
        while (asked := time.monotonic()) < until or not grants:
            held = clients[thread](NAME)
            grants.append(Grant(time.monotonic(), asked, (index, thread)))
            time.sleep(HOLD_S)
            held.release()
        return grants

    def turn(threads: int, until: float) -> list[Grant]:
        clients.extend([connect() for _ in range(threads - len(clients))])
        with ThreadPoolExecutor(threads) as pool:
            found = pool.map(partial(wait, until), range(threads if until else 0))
            return [grant for grants in found for grant in grants]

    with contextlib.ExitStack() as stack:
        yield turn
