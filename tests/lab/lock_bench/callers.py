"""Callers: processes that do one pair of operations after the other, and count."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Any

from tests.lab.lock_bench.measuring import Daemons, Spent
from tests.lab.lock_bench.pairs import Caller, Pair, Sparse, at_daemon, at_peer, keep
from tests.lab.lock_bench.peers.services import Server
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Sample, sample
from tests.lab.ring_bench.worker_processes import Handler, Workers

MANY = 16  #: callers
KEPT = 20_000  #: times of single pairs that a caller reports


class Callers(Workers):
    """A process for each caller: a function of ``tests.lab.lock_bench.pairs`` that makes it, and its arguments."""

    def __init__(self, callers: Iterable[tuple[Any, ...]]) -> None:
        super().__init__([(_caller, caller) for caller in callers])

    def measure(
        self, way: str, seconds: float, which: Sequence[int] | None = None, daemons: Daemons | None = None
    ) -> Sample:
        """Return pairs per second of all of them, or of ``which``, with what they and ``daemons`` spent on them."""

        def callers_spent() -> Spent:
            return Spent(self.cpu_s(), sum(self.each("messages")))

        self.each(way, 0.0, which=which)  # makes what the first pair needs
        callers_before, daemons_before = callers_spent(), daemons.spent() if daemons else Spent()
        replies: list[tuple[int, float, list[float]]] = self.each(way, seconds, which=which)
        by_daemons = daemons.spent_since(daemons_before) if daemons else Spent()
        by_callers = callers_spent().since(callers_before)
        count = sum(pairs for pairs, _, _ in replies)
        rate = sum(pairs / took for pairs, took, _ in replies)
        times = [each for _, _, kept in replies for each in kept]
        costs = by_daemons.per_operation(count) if daemons else {}
        costs["cpu_us"] = (by_callers.cpu_s + by_daemons.cpu_s) * 1e6 / count
        costs["messages"] = (by_callers.messages + by_daemons.messages) / count
        return sample(times, value=rate, **costs)

    def do(self, way: str, which: int) -> None:
        """Have one caller do something once; "busy" and "calm" begin and end a thread of it that computes."""
        self.ask(which, way, 0.0)


def by_time(measure: Measure) -> Measure:
    """Return the same measurement with the median time as its value."""

    def timed() -> Sample:
        found = measure()
        assert found.p50_us is not None
        return replace(found, value=found.p50_us)

    return timed


def callers_text(what: str, count: int) -> str:
    """Return the title of a measurement with so many callers."""
    return f"{what}, {count} caller{'s' * (count > 1)}"


def of_daemons(daemons: Daemons, prefix: str, count: int) -> Callers:
    """Return so many callers, each a client of the next node."""
    urls = daemons.urls
    return Callers((at_daemon, urls[n % len(urls)], f"{prefix}/{count}/{n}") for n in range(count))


def of_peer(server: Server, count: int) -> Callers:
    """Return so many clients of another lock service."""
    return Callers((at_peer, server.peer, server.ports, f"b{count}-{n}", server.tls) for n in range(count))


def at_daemons(stack: contextlib.ExitStack, daemons: Daemons, prefix: str) -> dict[int, Callers]:
    """Start one caller, and ``MANY``."""
    return {count: stack.enter_context(of_daemons(daemons, prefix, count)) for count in (1, MANY)}


def share(stack: contextlib.ExitStack, daemons: Daemons, prefix: str) -> None:
    """Make the names of these callers shared, by NL locks at nodes where they are not used."""
    for count in (1, MANY):
        for n in range(count):
            for held in keep(daemons.clients[(n + 1) % len(daemons.clients)], f"{prefix}/{count}/{n}"):
                stack.enter_context(held)


# -- in the callers' processes


@contextlib.contextmanager
def _caller(make: Callable[..., contextlib.AbstractContextManager[Caller]], *arguments: Any) -> Iterator[Handler]:
    """The body of a process."""
    with make(*arguments) as caller, contextlib.closing(Busy()) as busy:
        pair = cache(caller.pair)  # each is made when it is first used
        others = {"messages": caller.messages, "busy": busy.start, "calm": busy.close}

        def handle(way: str, seconds: float = 0.0) -> object:
            return others[way]() if way in others else _timed(pair(way), seconds)

        yield handle


def _timed(pair: Pair, seconds: float) -> tuple[int, float, list[float]]:
    """Do it for so long, once at least. Return how often, how long it took, and the first times in µs."""
    clock, times = time.perf_counter, []
    began = last = clock()
    until = began + seconds
    count = 0
    while not count or last < until:
        pair()
        now = clock()
        if count < KEPT:
            times.append((now - last) * 1e6)
        count += 1
        last = now
    return count, last - began, pair.take_times_us() if isinstance(pair, Sparse) else times


class Busy:
    """A thread that computes, between ``start`` and ``close``. Doing either twice is not an error."""

    def __init__(self) -> None:
        self._thread: threading.Thread | None = None
        self._over = False

    def start(self) -> None:
        """Begin."""
        if self._thread is None:
            self._over = False
            self._thread = threading.Thread(target=self._compute, daemon=True)
            self._thread.start()

    def close(self) -> None:
        """End it."""
        if self._thread is not None:
            self._over = True
            self._thread.join()
            self._thread = None

    def _compute(self) -> None:
        number = 1
        while not self._over:
            number = number * 5 % 1_000_003
