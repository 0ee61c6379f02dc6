"""``counter``: additions per second, beside etcd's read and conditional write. Both sync to the same disk.

Each caller is a process. Ours are spread over the nodes, and those of etcd all use its leader.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import dlm
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.peers.etcd_grpc import EtcdGrpc
from tests.lab.lock_bench.peers.services import RETRY_S, Server, present_peers
from tests.lab.ring_bench.report.rows import Row, Sample
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.errors import VsyncError

COUNTER, PEER = "counter", "etcd-grpc"
CALLERS = 12
TURN_S = 1.0
#: The case, the number of callers, and whether they share one counter.
CASES = (("one counter", 1, True), ("one counter", CALLERS, True), ("a counter each", CALLERS, False))


def counters(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    with contextlib.ExitStack() as stack:
        urls = bench.cluster(stack).urls
        systems = {"": stack.enter_context(Workers((_ours, (urls[n % 3], n)) for n in range(CALLERS)))}
        for peer in present_peers(bench.options.peers, [PEER]):
            ports = stack.enter_context(Server(peer)).ports
            systems[peer] = stack.enter_context(Workers((_etcd, (ports, n)) for n in range(CALLERS)))
        for case, count, is_shared in CASES:
            entrants = {name: partial(_turn, workers, count, is_shared) for name, workers in systems.items()}
            for warm_up in entrants.values():
                warm_up()
            found = bench.contest(f"{COUNTER}, {case}, {count}", entrants)
            yield from bench.rows(COUNTER, case, found.pop(""), found, callers=count)


def _turn(workers: Workers, count: int, is_shared: bool) -> Sample:
    began = time.monotonic()
    results = workers.each(began + TURN_S, is_shared, which=range(count))
    took, numbers = time.monotonic() - began, [number for result in results for number in result]
    if is_shared and len(set(numbers)) < len(numbers):
        raise VsyncError("a counter has given a number twice")
    return Sample(len(numbers) / took)


def _add_until(add: Callable[[str], int], own: str, until: float, is_shared: bool) -> list[int]:
    numbers = []
    while time.monotonic() < until:
        numbers.append(add("shared" if is_shared else own))
    return numbers


@contextlib.contextmanager
def _ours(url: str, number: int) -> Iterator[Handler]:
    with contextlib.closing(dlm.connect(url)) as locks:
        known = {name: locks.counter(name) for name in ("shared", str(number))}
        yield partial(_add_until, lambda name: known[name].add(), str(number))


@contextlib.contextmanager
def _etcd(ports: Sequence[int], number: int) -> Iterator[Handler]:
    yield partial(_add_until, EtcdGrpc(ports, RETRY_S).add, str(number))
