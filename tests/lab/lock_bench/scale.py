"""``python -m tests.lab.lock_bench.scale``: what many locked names cost others when a node dies or joins.

Three ``vsyncd`` on the loopback with their default configuration. Half of the names are private to their node, on
the others a client at another node has an NL lock. Every time is on the clock that all processes share.

- *late*: a node that holds ``--locks`` locks is killed (-9). At each survivor a client waits for one of them. How
  long after the end of the survivor's grace period is the lock granted? Until then clients of the dead node
  may rely on their leases. The floor: a node that held two locks only.
- *pause*: the longest lock and unlock of the survivors' lockers on names private to their nodes, in the two and a
  half seconds after that signal. The floor is that of the node with few locks.
- *p99*: two nodes hold ``--names`` locks, and the third one starts. What 99 of 100 operations of their lockers take
  until it has the whole table; and afterwards, with three members and nothing else to do. The floor: the same
  before.
- *join*: from the start of the third node's program until its table is complete.

``python -m tests.lab.lock_bench`` shows the first two as ``recovery``.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import Any, NamedTuple

import dlm
from dlm.protocol.modes import NL
from tests.lab.lock_bench.lockers import (
    KINDS,
    POLL_S,
    Holder,
    Locker,
    Waiter,
    connect_all,
    shared_name,
    until,
    victims,
)
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring_bench.report.progress import Progress
from tests.lab.ring_bench.report.rows import Row, machine, sample_ms
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.helpers.option_types import whole
from vsync.helpers.text_table import show_all
from vsync.testing.local_cluster import LocalCluster
from vsync.types.timing import Timing

WATCHED_S = 2.5
CALM_S = 10.0
SELDOM_S = 0.1  #: where asking often would be noticed
ROUNDS = 3  #: of ``lock_bench``, at most: each node dies once
LOCKS = (10_000, 100_000, 1_000_000)  #: all with ``--full``, else the first
FLOOR = "2 locks"
CASES = {"late": "{locks} locks, after the horizon", "pause": "{locks} locks, pause of others, private"}


class Figure(NamedTuple):
    """One row. ``target``: what is aimed at, in its unit or, with ``times``, as a multiple of the floor."""

    text: str
    target: float
    times: bool = False


FIGURES = {
    "late": Figure("kill -9 of a node with {locks} locks: waiters granted, ms after the grace period", 300),
    "pause": Figure("the same: longest pause of survivors on private names, ms", 200),
    "p99 private": Figure("a node joins {names} names: p99 of the others, private, ms", 3, times=True),
    "p99 shared": Figure("the same, common names, ms", 3, times=True),
    "after private": Figure("afterwards: p99, private names, ms", 3, times=True),
    "after shared": Figure("the same, common names, ms", 3, times=True),
    "join": Figure("join: until the node has the whole table, s", 60),
}


class Scale:
    """The measurements, and what they gave: ``found`` and ``floors`` in the unit of each figure."""

    def __init__(
        self, locks: int, names: int, tell: Callable[[str], None] = lambda text: None, transport: str = "zmq"
    ) -> None:
        self.locks, self.names = locks, names
        self._settings = {"transport": transport}
        self.found: dict[str, list[float]] = defaultdict(list)
        self.floors: dict[str, list[float]] = defaultdict(list)
        self._tell = tell

    # -- a node with many locks dies

    def purge(self, rounds: int) -> None:
        """Raises ``VsyncError``."""
        with LocalCluster(settings=self._settings) as cluster:
            for victim in victims(cluster, rounds, self._tell):
                for locks, times in ((0, self.floors), (self.locks, self.found)):
                    self._tell(f"node {victim} is killed with {locks} locks")
                    self._kill(cluster, victim, locks, times)

    def _kill(self, cluster: LocalCluster, victim: str, locks: int, times: dict[str, list[float]]) -> None:
        others = [name for name in cluster.names if name != victim]
        with ExitStack() as stack:
            clients = connect_all(stack, cluster)
            holder, keeper = (stack.enter_context(Holder(cluster[name].url)) for name in (victim, others[0]))
            self._hold(holder, keeper, f"purge/{boot_us()}/", locks)
            lockers = [stack.enter_context(Locker(cluster[name])) for name in others]
            waiters = {name: Waiter(clients[name], f"heir/{boot_us()}", behind=clients[victim]) for name in others}
            time.sleep(WATCHED_S)
            began = boot_us()
            cluster.kill(victim)
            ends = [_grace_until(clients[name], waiter) for name, waiter in waiters.items()]
            granted = [waiter.granted() for waiter in waiters.values()]
            times["late"] += [(at - end) / 1000 for at, end in zip(granted, ends, strict=True)]
            time.sleep(max(0.0, WATCHED_S - (boot_us() - began) / 1e6))
            ended = began + round(WATCHED_S * 1e6)
            times["pause"] += [locker.pauses("private", began, ended).longest / 1000 for locker in lockers]
        cluster.restart(victim)
        cluster.wait_view(cluster.names)
        _wait_whole(cluster, victim)

    # -- a node joins

    def join(self) -> None:
        """Raises ``VsyncError``."""
        with LocalCluster(settings=self._settings) as cluster, ExitStack() as stack:
            *there, victim = cluster.names
            cluster.leave(victim)
            holders = [stack.enter_context(Holder(cluster[name].url)) for name in there]
            for holder, other, name in zip(holders, reversed(holders), there, strict=True):
                self._tell(f"node {name} locks {self.names // 2} names")
                self._hold(holder, other, f"join/{name}/", self.names // 2)
                other.lock([shared_name(name)], NL)  # so that the locker's name stays shared
            lockers = [stack.enter_context(Locker(cluster[name])) for name in there]
            self._rest()
            began = boot_us()
            self._tell(f"node {victim} joins")
            cluster.restart(victim)
            _wait_whole(cluster, victim)
            ended = boot_us()
            self.found["join"].append((ended - began) / 1e6)
            self._rest()
            calm = round(CALM_S * 1e6)
            for locker in lockers:
                for kind in KINDS:
                    floor = locker.pauses(kind, began - calm, began).p99 / 1000
                    for figure, start, end in (("p99", began, ended), ("after", ended, ended + calm)):
                        self.floors[f"{figure} {kind}"].append(floor)
                        self.found[f"{figure} {kind}"].append(locker.pauses(kind, start, end).p99 / 1000)

    def _rest(self) -> None:
        self._tell(f"nothing happens for {CALM_S:g} s")
        time.sleep(CALM_S)

    # -- both

    def _hold(self, holder: Holder, keeper: Holder, prefix: str, count: int) -> None:
        """Lock so many names; on the second half of them ``keeper`` has an NL lock."""
        began = boot_us()
        keeper.lock(holder.fill(prefix, count), NL, shared=True)
        if count:
            self._tell(f"{count} names are locked after {(boot_us() - began) / 1e6:.1f} s")

    def to_json(self) -> dict[str, Any]:
        """Return medians, extremes and all single values."""
        rows = {}
        for key, figure in FIGURES.items():
            if not (found := self.found.get(key)):
                continue
            text = figure.text.format(locks=self.locks, names=self.names)
            row: dict[str, Any] = {"text": text, "target": figure.target, "n": len(found), "found": found}
            row |= {"median": statistics.median(found), "max": max(found)}
            if floors := self.floors.get(key):
                row |= {"floors": floors, "floor_median": statistics.median(floors), "floor_max": max(floors)}
            if figure.times and floors:
                row["times"] = statistics.median(found) / statistics.median(floors)
            rows[key] = row
        return rows


def _grace_until(client: dlm.Client, waiter: Waiter) -> int:
    """Return when the grace period of a survivor ends, asked just after the other node was killed."""
    while waiter.waits:
        asked = boot_us()
        left = client._latest_session.channel.call("node", "status", {})["services"]["dlm"]["grants_wait_ms"]
        if left:
            return asked + int(left) * 1000
        time.sleep(POLL_S)
    raise VsyncError(f"{waiter.name} did not wait for a grace period")


def _wait_whole(cluster: LocalCluster, name: str) -> None:
    """Wait until the node has the whole table."""

    def whole() -> bool:
        status = cluster.status(name)
        return status is not None and status["services"]["dlm"]["state"] == "running"

    until(whole, f"node {name} has no whole table", SELDOM_S)


def recovery(bench: Bench) -> Iterator[Row]:
    """Yield the rows of ``lock_bench``. Raises ``VsyncError``."""
    for locks in LOCKS if bench.options.full else LOCKS[:1]:
        scale = Scale(locks, 0, lambda text: bench.tell(f"recovery: {text}"), bench.transport)
        scale.purge(min(bench.options.rounds, ROUNDS))
        yield from recovery_rows(bench, scale)


def recovery_rows(bench: Bench, scale: Scale) -> Iterator[Row]:
    """Yield the rows of a finished measurement."""
    for figure, case in CASES.items():
        own, floor = sample_ms(scale.found[figure]), sample_ms(scale.floors[figure])
        yield from bench.rows("recovery", case.format(locks=scale.locks), own, {FLOOR: floor}, unit="ms")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.scale",
        description="What many names cost when a node dies and when one joins.",
    )
    parser.add_argument(
        "--names", type=whole(0, 10**8), default=500_000, help="in the table that a node joins (500000)"
    )
    parser.add_argument(
        "--locks", type=whole(0, 10**8), default=100_000, help="of the node that is killed (100000)"
    )
    parser.add_argument("--rounds", type=whole(1, 10_000), default=3, help="of kills; each hurts another node (3)")
    parser.add_argument("--only", choices=("purge", "join"), help="one of the two parts")
    parser.add_argument("--json", action="store_true", help="with all single values")
    args = parser.parse_args(argv)
    try:
        with Progress() as progress:
            bench = Scale(args.locks, args.names, progress)
            if args.only != "join":
                bench.purge(args.rounds)
            if args.only != "purge":
                bench.join()
    except (VsyncError, dlm.DLMError, TimeoutError) as error:
        print(f"scale: {error}", file=sys.stderr)
        return 1
    where = machine()
    if args.json:
        print(json.dumps({"v": 1, "bench": "scale", **where, "figures": bench.to_json()}, indent=2))
        return 0
    show_all(
        ("", "MEDIAN", "MAX", "N", "FLOOR", "TIMES", "TARGET"), [_row(row) for row in bench.to_json().values()]
    )
    lease = Timing().lease / 1000
    print(f"3 nodes, default timers, {where['cpus']} CPUs, Python {where['python']}; lease {lease:g} ms")
    return 0


def _row(row: Mapping[str, Any]) -> tuple[str, ...]:
    times = f"{row['times']:.1f}" if "times" in row else "-"
    floor = f"{row['floor_median']:.1f}" if "floors" in row else "-"
    target = f"{row['target']:g} x floor" if "times" in row else f"{row['target']:g}"
    return row["text"], f"{row['median']:.1f}", f"{row['max']:.1f}", str(row["n"]), floor, times, target


if __name__ == "__main__":
    sys.exit(main())
