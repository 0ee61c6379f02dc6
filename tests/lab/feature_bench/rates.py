"""Measures the rows of ``loads``: starts the programs of each system, and lets the systems take turns."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import TypeVar

from tests.lab.feature_bench.callers import Record
from tests.lab.feature_bench.loads import LOADS, USUAL_LOADS, Load
from tests.lab.feature_bench.results import (
    EMBEDDED,
    PEERS,
    RATE,
    ZOOKEEPER,
    Line,
    Options,
    is_in_memory,
    lines,
    rates_in_turns,
)
from tests.lab.feature_bench.servers import Servers, start_servers
from tests.lab.lock_bench.pairs import sent_by
from tests.lab.ring_bench.report.rows import Sample
from tests.lab.ring_bench.worker_processes import Workers, cpu_s
from vsync.errors import VsyncError

K = TypeVar("K", bound=Hashable)
Loads = Mapping[str, Load]  #: by their rows

WARM_UP = Load("lock", callers=15)
JAVA_WARM_UP = 15  #: times as long, because Java compiles its code meanwhile
LEAD_IN = 0.15  #: the share of a turn that is added before it, and not counted
SETTLE_S = 2.2  #: after a setup; for 2 s, a new dictionary makes all nodes report each write to each other

_turn_numbers = itertools.count()


class System:
    """The programs of one system, and its servers."""

    def __init__(self, workers: Workers, servers: Servers) -> None:
        self._workers, self._servers = workers, servers

    def turn(self, row: str, load: Load, seconds: float) -> Sample:
        """Return the rate, which is 0 if the system has no recipe. Raises ``VsyncError``."""
        name, programs = f"turn{next(_turn_numbers)}", len(self._workers.pids)
        for index in range(programs):
            has_background = index > 0 if load.is_everywhere else index == 1
            if not self._workers.ask(index, "begin", load, row, name, has_background):
                return Sample(0)
        for index in range(programs):
            callers = sum(number % (load.programs or programs) == index for number in range(load.callers))
            self._workers.ask(index, "prepare", callers)
        sent_before, cpu = self._sent(), self._cpu_s()
        start = time.monotonic() + 0.01 + load.callers * 0.0002  # all callers have woken up by then
        counted = start if load.repeats else start + load.hold_s + LEAD_IN * seconds * load.length
        end = counted + seconds * load.length
        records: list[Record] = self._workers.each("run", start, end)
        cpu, sent = self._cpu_s() - cpu, self._sent()
        self._workers.each("end")
        check(load, records)
        times = [at for record in records for at in record.finished]
        if load.repeats or not any(counted <= at <= end for at in times):
            counted, end = start, max(times)
        rate = sum(counted <= at <= end for at in times) * load.weight / (end - counted)
        total = len(times) * load.weight
        return Sample(
            rate, cpu_us=cpu * 1e6 / total, **{key: (sent[key] - sent_before[key]) / total for key in sent}
        )

    def _cpu_s(self) -> float:
        return self._workers.cpu_s() + sum(map(cpu_s, self._servers.pids))

    def _sent(self) -> dict[str, int]:
        """Return what our daemons have sent, by the fields of ``Sample``."""
        if (cluster := self._servers.cluster) is None:
            return {}
        found = [status for status in map(cluster.status, cluster.names) if status]
        return {"messages": sum(map(sent_by, found)), "frames": sum(each["io"]["frames_sent"] for each in found)}


def check(load: Load, records: Sequence[Record]) -> None:
    """Raise ``VsyncError`` if a recipe was fast because it was wrong."""
    steps = sorted(step for each in records for began, ended in each.holds for step in ((began, 1), (ended, -1)))
    holders = max(itertools.accumulate(change for _, change in steps), default=0)
    if 0 < load.holders < holders:
        raise VsyncError(f"{load.recipe} had {holders} holders at the same time, but allows {load.holders}")
    numbers = [number for record in records for number in record.numbers]
    if len(set(numbers)) < len(numbers):
        raise VsyncError("a counter has returned a number twice")


def rates(options: Options) -> Iterator[Line]:
    """Yield the lines of the selected loads. Raises ``VsyncError``."""
    selected = {row: load for row, load in LOADS.items() if options.wants(row, row in USUAL_LOADS)}
    for loads in _grouped(selected, lambda row, load: load.is_isolated and row).values():
        with ExitStack() as stack:
            names = _taking_part(loads, options)
            servers = {name: start_servers(stack, name, options) for name in names}
            for count, alike in _grouped(loads, lambda row, load: max(load.programs, options.nodes)).items():
                yield from _with_programs(count, alike, servers, options)


def _with_programs(count: int, loads: Loads, servers: Mapping[str, Servers], options: Options) -> Iterator[Line]:
    with ExitStack() as stack:
        systems = {
            name: System(stack.enter_context(servers[name].programs(count)), servers[name])
            for name in _taking_part(loads, options)
        }
        for name, system in systems.items():
            warm_up(name, system, options)
        for row, load in loads.items():
            turns = {name: partial(systems[name].turn, row) for name in _taking_part({row: load}, options)}
            for turn, setup in itertools.product(turns.values(), load.setup):
                turn(setup, options.turn_s)
            if load.setup:
                time.sleep(SETTLE_S)
            entrants = {name: partial(turn, load, options.turn_s) for name, turn in turns.items()}
            yield from lines(row, RATE, rates_in_turns(entrants, options.rounds))


def warm_up(name: str, system: System, options: Options) -> None:
    """Give new servers a load that is not counted."""
    is_java = name in PEERS and PEERS[name].service == ZOOKEEPER
    system.turn("warm-up", WARM_UP, options.turn_s * (JAVA_WARM_UP if is_java else 1))


def _taking_part(loads: Loads, options: Options) -> list[str]:
    """Return the selected systems that take part in any of the loads."""

    def takes_part(system: str, load: Load) -> bool:
        if system == EMBEDDED:
            return load.programs <= options.nodes  # each program is a node
        return not (load.durable and is_in_memory(system))

    return [system for system in options.systems if any(takes_part(system, load) for load in loads.values())]


def _grouped(loads: Loads, key: Callable[[str, Load], K]) -> dict[K, dict[str, Load]]:
    groups: dict[K, dict[str, Load]] = {}
    for row, load in loads.items():
        groups.setdefault(key(row, load), {})[row] = load
    return groups
