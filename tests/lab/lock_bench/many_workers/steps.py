"""The steps of the trial for one number of workers, and what each costs."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

import dlm
from dlm.client.session.keeping.keeps import TICKET_AFTER_US
from tests.lab.lock_bench.compare.checkout import CheckoutCluster
from tests.lab.lock_bench.many_workers.programs import NAME, Report, hash_of
from tests.lab.lock_bench.pairs import sent_by
from tests.lab.ring_bench.program import tell
from tests.lab.ring_bench.worker_processes import Workers

START, IDLE, JOIN, LEAVE, RESTART = "cold start", "idle", "join", "leave", "restart"
POLL_S = 0.1
QUIET_S = 0.5  #: without a push, after which a step is over
IDLE_KEEPS = 0.5  #: the idle time in keep times. It includes two renewals of every hold limit
BALANCE_S = 180.0
CHANGES = 3  #: joins and leaves, of which the median counts


class Cost(NamedTuple):
    """One step."""

    step: str
    workers: int
    seconds: float  #: until the shards are balanced
    daemons_ms: float  #: of CPU time, without what they use for idle workers meanwhile
    clients_ms: float
    messages: int | None  #: ordered ones. A restart resets the counter
    pushes: int
    rows: int  #: in the pushes
    serves: int  #: that have begun
    lost: int  #: shards and registrations whose lock is gone
    warnings: int  #: of the library


class Trial:
    """Three daemons, and processes without workers yet. Its steps raise ``VsyncError``."""

    def __init__(self, cluster: CheckoutCluster, hosts: Workers, workers: int, shards: int) -> None:
        self._cluster, self._hosts, self._workers, self._shards = cluster, hosts, workers, shards
        self._idle_rates: tuple[float, ...] = 0.0, 0.0  # of the daemons and the clients
        self._exited_s = 0.0  # the CPU time of daemons that have been restarted

    def run(self, keep_s: float, has_restarts: bool) -> Iterator[Cost]:
        """Yield the cost of each step."""
        yield self._measure(START, self._start_all)
        time.sleep(2 * TICKET_AFTER_US / 1e6)  # the last shards have yet to get their tickets
        yield (idle := self._measure(IDLE, partial(time.sleep, IDLE_KEEPS * keep_s)))
        self._idle_rates = tuple(ms / 1000 / (idle.seconds + QUIET_S) for ms in (idle.daemons_ms, idle.clients_ms))
        changes = []
        for number in range(self._workers, self._workers + CHANGES):
            changes.append(self._measure(JOIN, partial(self._hosts.ask, 0, "start", [number]), extra=1))
            # An old worker leaves, because that changes the rank of all younger ones.
            old = number - self._workers
            changes.append(self._measure(LEAVE, partial(self._hosts.ask, old % len(self._hosts.pids), "stop", old)))
        for step in JOIN, LEAVE:
            yield sorted((each for each in changes if each.step == step), key=lambda each: each.rows)[CHANGES // 2]
        for name in self._cluster.names if has_restarts else ():
            yield self._measure(RESTART, partial(self._restart, name))

    def _start_all(self) -> None:
        for index in range(count := len(self._hosts.pids)):
            self._hosts.ask(index, "start", range(index, self._workers, count))

    def _restart(self, name: str) -> None:
        self._exited_s += self._cluster.cpu_us() / 1e6
        began = time.monotonic()
        self._cluster.leave(name)
        stopped = time.monotonic()
        self._cluster.restart(name)
        self._exited_s -= self._cluster.cpu_us() / 1e6
        self._cluster.wait_view(self._cluster.names)
        tell(
            f"daemon {name} stopped in {stopped - began:.1f} s, and was away for {time.monotonic() - stopped:.1f} s"
        )
        self._cluster.wait(self._has_resumed, "locks are still parked")

    def _has_resumed(self) -> bool:
        time.sleep(QUIET_S)
        return not any(holder.parked for _, holder in self._holders())

    def _measure(self, step: str, action: Callable[[], object], extra: int = 0) -> Cost:
        fences, messages, counts = self._fences(), self._messages(), self._counts()
        assert step == START or len(fences) >= self._workers + self._shards
        began, cpu = time.monotonic(), self._cpu_s()
        action()
        self._cluster.wait(lambda: self._is_balanced(self._workers + extra), f"{step}: no balance", BALANCE_S)
        seconds = time.monotonic() - began
        self._cluster.wait(self._is_quiet, f"{step}: the pushes have not ceased", BALANCE_S)
        used = zip(self._cpu_s(), cpu, self._idle_rates, strict=True)
        daemons, clients = ((now - then - rate * (time.monotonic() - began)) * 1000 for now, then, rate in used)
        sent, counts = None if step == RESTART else self._messages() - messages, self._counts() - counts
        self._cluster.wait(lambda: self._is_balanced(self._workers + extra, True), f"{step}: old routes", BALANCE_S)
        return Cost(
            step, self._workers, seconds, daemons, clients, sent, counts["pushes"], counts["rows"],
            counts["serves"], len(fences - self._fences()), counts["warnings"],
        )  # fmt: skip

    def _is_balanced(self, workers: int, has_routes: bool = False) -> bool:
        time.sleep(POLL_S)
        reports: list[Report] = self._hosts.each("report", has_routes)
        shares = [share for report in reports for share in report.shares]
        owners = {shard: worker for report in reports for shard, worker in report.owners.items()}
        is_even = len(shares) == workers and max(shares) - min(shares) <= 1
        is_known = {routes for report in reports for routes in report.routes} <= {hash_of(owners)}
        return is_even and is_known and sum(shares) == len(owners) == self._shards

    def _is_quiet(self) -> bool:
        before = self._counts()
        time.sleep(QUIET_S)
        return self._counts() == before

    def _counts(self) -> Counter[str]:
        return sum((report.counts for report in self._hosts.each("report", False)), Counter())

    def _cpu_s(self) -> tuple[float, float]:
        return self._exited_s + self._cluster.cpu_us() / 1e6, self._hosts.cpu_s()

    def _messages(self) -> int:
        return sum(sent_by(status) for status in map(self._cluster.status, self._cluster.names) if status)

    def _fences(self) -> set[tuple[bytes, int]]:
        """Return the locks of all registrations and shards. One that was lost and taken again has a new token."""
        return {(name, holder.fence) for name, holder in self._holders()}

    def _holders(self) -> list[tuple[bytes, dlm.Holder]]:
        with dlm.Client(self._cluster.nodes[0].url) as locks:
            return [
                (info.name, holder) for info in locks.ls(f"{NAME}/", fresh=True) for holder in info.holders or ()
            ]
