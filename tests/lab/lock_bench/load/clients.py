"""The rows of the load table about many clients, and about more requests than a node can serve."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import vsync
from dlm.protocol.modes import EX, NL, PR
from tests.lab.lock_bench.load.crowd import Crowd, Member, request
from tests.lab.lock_bench.load.watching import LoadRow, Watched, watched
from tests.lab.lock_bench.lockers import Holder
from tests.lab.lock_bench.measuring import Bench

CLIENTS = (50, 500, 2000)
LOCKS = 5  #: of each client
IDLE_S = 2.0  #: one lease
NAMES = [f"overload/{number}" for number in range(500)]
UNDER_WAY = (128, 512, 2048)  #: requests; the peak is measured with the best of these
PEAK_S = 1.0
OVERLOAD_S = 4.0
TIMES = 10
BURST = 10  #: locks that a client asks for at once
STATUS_PACE_S = 0.1


def many_clients(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Raises ``VsyncError``."""
    with watched(bench.transport) as scene:
        for count in CLIENTS if bench.options.full else CLIENTS[:1]:
            yield from _come_and_go(scene, count)


def _come_and_go(scene: Watched, count: int) -> Iterator[LoadRow]:
    with closing(Crowd()) as crowd, vsync.connect(scene.cluster["a"].url) as operator:
        before = operator.status()["io"]["sessions"]
        with scene.measure("clients: connect at once", count) as row:
            crowd.connect(scene.cluster["a"].socket, count)
        yield row
        with scene.measure(f"clients: take {LOCKS} locks each", count) as row:
            for member in crowd.members.values():
                names = [b"%d/%d/%d" % (count, member.number, number) for number in range(LOCKS)]
                member.ask([request("lock", h=next(member.handles), name=name, mode=EX) for name in names])
            crowd.settle()
        yield row
        with scene.measure("clients: leases are renewed", count) as row:
            time.sleep(IDLE_S)
        yield row
        with scene.measure("clients: die at once", count) as row:
            crowd.close()
            scene.cluster.wait(lambda: operator.status()["io"]["sessions"] <= before, "sessions have not ended")
        yield row


def overload(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Every request needs the ring, as its name is shared. Raises ``VsyncError``."""
    for count in CLIENTS if bench.options.full else CLIENTS[:1]:
        with (
            watched(bench.transport) as scene,
            Holder(scene.cluster["a"].url) as here,
            Holder(scene.cluster["b"].url) as there,
            closing(Crowd()) as crowd,
            ThreadPoolExecutor(1) as thread,
        ):
            here.lock(NAMES, NL)
            there.lock(NAMES, NL)
            crowd.connect(scene.cluster["a"].socket, count)
            best = max(UNDER_WAY, key=lambda under_way: _paced(crowd, under_way, PEAK_S))
            with scene.measure("the peak", count):  # the bystander and the status take their share here, too
                thread.submit(_slowest_status, scene.cluster["a"].url)
                peak = _paced(crowd, best, OVERLOAD_S)
            bursts = _flood(crowd, TIMES * peak)
            with scene.measure(f"overload: {TIMES} times the peak, clients", count) as row:
                status = thread.submit(_slowest_status, scene.cluster["a"].url)
                rate = _flooded(crowd, bursts)
            row.note = f"{rate:.0f} requests/s, {rate / peak:.0%} of the peak; status {status.result():.2f} s"
        yield row


def _pairs(member: Member, count: int) -> list[bytes]:
    """Return requests that lock and unlock ``count`` times."""
    name, requests = NAMES[member.number % len(NAMES)].encode(), list[bytes]()
    for h in itertools.islice(member.handles, count):
        requests += request("lock", h=h, name=name, mode=PR), request("unlock", h=h)
    return requests


def _paced(crowd: Crowd, under_way: int, seconds: float) -> float:
    """Return the replies per second if so many requests are under way."""
    members, before, began = itertools.cycle(crowd.members.values()), crowd.replies, time.monotonic()
    asked = 0
    while time.monotonic() < began + seconds:
        while asked < crowd.replies - before + under_way:
            member = next(members)
            member.ask(_pairs(member, 1))
            asked += 2
        crowd.read(PEAK_S)
    crowd.settle()
    return asked / (time.monotonic() - began)


def _flood(crowd: Crowd, rate: float) -> list[tuple[Member, list[bytes]]]:
    """Return bursts that make ``rate`` requests each second. They are made ahead: the daemons need the CPUs."""
    members = itertools.islice(itertools.cycle(crowd.members.values()), int(rate * OVERLOAD_S / (2 * BURST)))
    return [(member, _pairs(member, BURST)) for member in members]


def _flooded(crowd: Crowd, bursts: list[tuple[Member, list[bytes]]]) -> float:
    """Send the bursts evenly, whatever becomes of them. Return the replies per second."""
    sent, before, began = 0, crowd.replies, time.monotonic()
    while (passed := time.monotonic() - began) < OVERLOAD_S:
        for member, requests in bursts[sent : int(len(bursts) * passed / OVERLOAD_S)]:
            member.ask(requests)
            sent += 1
        crowd.read(0.005)
    return (crowd.replies - before) / passed


def _slowest_status(url: str) -> float:
    """Return the most seconds that it takes to connect and get the status, as ``vsync status`` does."""
    slowest, end = 0.0, time.monotonic() + OVERLOAD_S
    while (began := time.monotonic()) < end:
        with vsync.connect(url) as operator:
            operator.status()
        slowest = max(slowest, time.monotonic() - began)
        time.sleep(STATUS_PACE_S)
    return slowest
