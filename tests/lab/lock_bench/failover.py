"""``python -m tests.lab.lock_bench.failover``: how long clients wait for locks when a node fails, leaves or joins.

Three ``vsyncd`` on the loopback with ``answer = "delivery"``. Each round hurts another node. Every time is from
before the signal is sent until a program has the reply, on the clock that all processes of the host share:

- *kill -9 of the holder's daemon*: until the client that waits at a survivor is granted. The floor is the lease:
  a client of the dead node may have a grant that no other node knows, and relies on it for so long.
- *a name that nobody held*: a lock that survivors ask for just after that. Beside it: with ``answer = "stable"``.
- *clean stop* (SIGTERM): until the client that waits is granted; nobody waits for a lease.
- *pauses*: the longest lock and unlock of processes that do nothing else, on names private to survivors while a
  node is killed, and on private and shared names of everybody while one joins. The floor is the longest of a calm
  time of the same length in the same run; for a join, of one in which a program as large starts and joins nothing.

``python -m tests.lab.lock_bench`` shows the same as ``kill-to-grant`` and ``join-pause``.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import Any, NamedTuple

import dlm
from dlm.protocol.modes import NL
from tests.lab.lock_bench.lockers import Holder, Locker, Waiter, connect_all, shared_name, victims
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring_bench.ordering.bare_hop import BareHop
from tests.lab.ring_bench.report.progress import Progress
from tests.lab.ring_bench.report.rows import Row, machine, sample_ms
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us
from vsync.helpers.option_types import whole
from vsync.helpers.text_table import show_all
from vsync.testing.local_cluster import LocalCluster
from vsync.types.timing import Timing

LEASE_MS = Timing().lease / 1000
WATCHED_S = 2.5  #: how long pauses are measured after a failure
ROUNDS = 3  #: of ``lock_bench``, at most: each node is hurt once, and a round takes ten seconds
HOPS = 400
LEASE, HOP, CALM = "the lease", "bare hop", "calm"  #: floors; only ``lock_bench`` measures the hop


class Figure(NamedTuple):
    """One row: its ``what`` and ``case`` in ``lock_bench``, its ``text`` here. ``target``: ms that are aimed at."""

    what: str
    case: str
    floor: str
    target: float
    text: str


GRANT, PAUSE = "kill-to-grant", "join-pause"
FIGURES = {
    "kill": Figure(GRANT, "held by the dead node", LEASE, LEASE_MS + 100,
                   "kill -9 of the holder's daemon, until the waiter is granted"),
    "kill free": Figure(GRANT, "held by nobody", LEASE, LEASE_MS + 100, "the same, a name that nobody held"),
    "stable held": Figure(GRANT, "stable, held by the dead node", LEASE, LEASE_MS + 100,
                          'answer = "stable": kill -9, until the waiter is granted'),
    "stable free": Figure(GRANT, "stable, held by nobody", HOP, 200, 'answer = "stable": a name that nobody held'),
    "stable handed": Figure(GRANT, "stable, handed on by a survivor", HOP, 200,
                            'answer = "stable": a name that one survivor gives to another'),
    "leave": Figure(GRANT, "clean stop instead of kill", HOP, 60,
                    "clean stop of the holder's daemon, until the waiter is granted"),
    "kill private": Figure(GRANT, "pause of others, private", CALM, 200,
                           "kill -9: longest pause on private names of survivors"),
    "join private": Figure(PAUSE, "private", CALM, 50, "join: longest pause of anybody, private names"),
    "join shared": Figure(PAUSE, "shared", CALM, 50, "join: longest pause of anybody, common names"),
}  # fmt: skip


class Failover:
    """The measurements and their results: ``times`` and ``floors`` in ms, by figure."""

    def __init__(self, tell: Callable[[str], None] = lambda text: None, transport: str = "zmq") -> None:
        self._settings = {"transport": transport}
        self.times: dict[str, list[float]] = defaultdict(list)
        self.floors: dict[str, list[float]] = defaultdict(list)
        self.floors |= {key: [LEASE_MS] for key, figure in FIGURES.items() if figure.floor == LEASE}
        self._tell = tell

    def default(self, rounds: int) -> None:
        """Measure everything but ``answer = "stable"``. Raises ``VsyncError``."""
        with LocalCluster(settings=self._settings, answer="delivery") as cluster:
            for victim in victims(cluster, rounds, self._tell):
                self._kill_and_join(cluster, victim)
                self._leave(cluster, victim)

    def _kill_and_join(self, cluster: LocalCluster, victim: str) -> None:
        others = [name for name in cluster.names if name != victim]
        with ExitStack() as stack:
            clients = connect_all(stack, cluster)
            for node in cluster.nodes:  # so that the lockers' names stay shared, whoever dies
                keeper = stack.enter_context(Holder(node.url))
                keeper.lock([shared_name(name) for name in others if name != node.name], NL)
            lockers = [stack.enter_context(Locker(cluster[name])) for name in others]
            held = [Waiter(clients[name], f"held/{name}", behind=clients[victim]) for name in others]
            time.sleep(WATCHED_S)
            began = boot_us()
            cluster.kill(victim)
            free = [Waiter(clients[name], f"free/{began}/{name}") for name in others]
            time.sleep(WATCHED_S)
            span = round(WATCHED_S * 1e6)
            self._pauses("kill private", lockers, (began - span, began - 1), (began, began + span))
            self._granted("kill", held, began)
            self._granted("kill free", free, began)
            self._join(cluster, victim, lockers)

    def _join(self, cluster: LocalCluster, victim: str, lockers: Sequence[Locker]) -> None:
        """A program of the same size starts, as a floor; then the node."""
        calm = boot_us()
        with subprocess.Popen(
            [sys.executable, "-P", "-m", "vsync.daemon", "-c", str(cluster[victim].config), "--check-config"],
            stdout=subprocess.DEVNULL,
        ):
            time.sleep(WATCHED_S)
        began = boot_us()
        cluster.restart(victim)
        time.sleep(WATCHED_S)  # asking the nodes again and again how far they are would be in their way
        cluster.wait_view(cluster.names)
        joined = began, boot_us()
        for figure in ("join private", "join shared"):
            self._pauses(figure, lockers, (calm, calm + round(WATCHED_S * 1e6)), joined)

    def _leave(self, cluster: LocalCluster, victim: str) -> None:
        with ExitStack() as stack:
            clients = connect_all(stack, cluster)
            held = [
                Waiter(clients[name], f"held/{name}", behind=clients[victim])
                for name in cluster.names
                if name != victim
            ]
            began = boot_us()
            cluster.leave(victim)
            self._granted("leave", held, began)
        cluster.restart(victim)
        cluster.wait_view(cluster.names)

    def stable(self, rounds: int) -> None:
        """Measure ``answer = "stable"``. Raises ``VsyncError``."""
        with LocalCluster(settings=self._settings) as cluster:
            for victim in victims(cluster, rounds, lambda text: self._tell(f'answer = "stable", {text}')):
                self._kill_stable(cluster, victim)

    def _kill_stable(self, cluster: LocalCluster, victim: str) -> None:
        one, other = (name for name in cluster.names if name != victim)
        with ExitStack() as stack:
            clients = connect_all(stack, cluster)
            held = Waiter(clients[one], "held", behind=clients[victim])
            handed = Waiter(clients[other], "handed", behind=clients[one])
            assert handed.held is not None
            began = boot_us()
            cluster.kill(victim)
            handed.held.release()
            free = [Waiter(clients[name], f"free/{began}/{name}") for name in (one, other)]
            self._granted("stable held", [held], began)
            self._granted("stable handed", [handed], began)
            self._granted("stable free", free, began)
        cluster.restart(victim)
        cluster.wait_view(cluster.names)

    # -- results

    def _granted(self, figure: str, waiters: Iterable[Waiter], began: int) -> None:
        self.times[figure] += [(waiter.granted() - began) / 1000 for waiter in waiters]

    def _pauses(
        self, figure: str, lockers: Iterable[Locker], calm: tuple[int, int], during: tuple[int, int]
    ) -> None:
        kind = figure.split()[-1]
        for locker in lockers:
            self.floors[figure].append(locker.pauses(kind, *calm).longest / 1000)
            self.times[figure].append(locker.pauses(kind, *during).longest / 1000)

    def to_json(self) -> dict[str, Any]:
        """Return all results with their single times."""
        rows = {}
        for key, figure in FIGURES.items():
            if times := self.times.get(key):
                row = {"text": figure.text, "target_ms": figure.target, "n": len(times)}
                row |= {"median_ms": statistics.median(times), "max_ms": max(times), "times_ms": times}
                if floors := self.floors.get(key):
                    row |= {"floor_median_ms": statistics.median(floors), "floor_max_ms": max(floors)}
                rows[key] = row
        return rows


def outages(bench: Bench) -> Iterator[Row]:
    """Yield the rows of ``lock_bench``; ``answer = "stable"`` only with ``--full``. Raises ``VsyncError``."""
    failover = Failover(bench.tell, bench.transport)
    rounds = min(bench.options.rounds, ROUNDS)
    failover.default(rounds)
    if bench.options.full and bench.options.wants(GRANT):
        failover.stable(rounds)
    with BareHop() as hop:
        hop_ms = hop.latency(64, HOPS).value / 1000
    yield from outage_rows(bench, failover, hop_ms)


def outage_rows(bench: Bench, failover: Failover, hop_ms: float) -> Iterator[Row]:
    """Yield those rows of a finished measurement that are wanted."""
    for key, figure in FIGURES.items():
        if bench.options.wants(figure.what) and (times := failover.times.get(key)):
            floors = {figure.floor: sample_ms(failover.floors.get(key) or [hop_ms])}
            yield from bench.rows(figure.what, figure.case, sample_ms(times), floors, unit="ms")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.lock_bench.failover",
        description="How long locks are out of reach when a node fails.",
    )
    parser.add_argument("--rounds", type=whole(1, 10_000), default=6, help="each hurts another node (default 6)")
    parser.add_argument("--transport", choices=("zmq", "udp"), default="zmq", help="default: zmq")
    parser.add_argument("--no-stable", action="store_true", help='leave answer = "stable" out')
    parser.add_argument("--json", action="store_true", help="with all single times")
    args = parser.parse_args(argv)
    try:
        with Progress() as progress:
            bench = Failover(progress, args.transport)
            bench.default(args.rounds)
            if not args.no_stable:
                bench.stable(args.rounds)
    except (VsyncError, dlm.DLMError) as error:
        print(f"failover: {error}", file=sys.stderr)
        return 1
    where = machine()
    if args.json:
        head = {"v": 1, "bench": "failover", "transport": args.transport, **where}
        print(json.dumps({**head, "figures": bench.to_json()}, indent=2))
        return 0
    heads = ("MS", "MEDIAN", "MAX", "N", "FLOOR", "FLOOR MAX", "TARGET")
    show_all(heads, [_row(row) for row in bench.to_json().values()])
    shown = f"{args.transport}, default timers, {where['cpus']} CPUs, Python {where['python']}"
    print(f"3 nodes, {shown}; lease {LEASE_MS:g} ms")
    return 0


def _row(row: Mapping[str, Any]) -> tuple[str, ...]:
    floor = (f"{row[f'floor_{x}_ms']:.1f}" if f"floor_{x}_ms" in row else "-" for x in ("median", "max"))
    times = f"{row['median_ms']:.1f}", f"{row['max_ms']:.1f}"
    return (row["text"], *times, str(row["n"]), *floor, f"{row['target_ms']:g}")


if __name__ == "__main__":
    sys.exit(main())
