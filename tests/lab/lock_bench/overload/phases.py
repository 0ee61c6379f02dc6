"""Finds the capacity of a cluster with little CPU time, offers a multiple of it, and returns to a normal rate."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.lab.lock_bench.compare.checkout import OWN_TREE, library_of
from tests.lab.lock_bench.faults.systems import NODES, EtcdCluster
from tests.lab.lock_bench.fleet.cpu_limit import cpu_limit
from tests.lab.lock_bench.fleet.scenarios import ANY_NODE
from tests.lab.lock_bench.measuring import Bench, views_at
from tests.lab.lock_bench.overload import programs
from tests.lab.lock_bench.overload.programs import TIMEOUT_S, Call
from tests.lab.lock_bench.peers.etcd import Etcd
from tests.lab.lock_bench.peers.services import present_peers
from tests.lab.ring.remote_access import RemoteAccess
from tests.lab.ring_bench.report.rows import Row, Sample
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster
from vsync.types.settings import Settings

OVERLOAD, PEER = "overload", "etcd-grpc"
CALLERS: Sequence[int] = (16, 64, 256)  #: the closed loops that search for the capacity
MULTIPLES = (4, 10)
NORMAL = 1 / 3  #: of the capacity
SETTLE_S = TIMEOUT_S  #: the start of a phase does not count, because it serves the calls of the previous one
SEARCH_S, BURST_S, NORMAL_S = 2.0, 5.0, 10.0
STEP_S = 0.5  #: the resolution of the time to recover
SERVED = 0.8  #: of the normal rate. The number of calls in one step varies
COUNTS = ("views", "clients")  #: figures in these units are summed over the rounds, so that none is hidden

Figures = dict[tuple[str, str], float]  #: by case and unit


class Conditions(NamedTuple):
    """The first three describe the greedy program."""

    is_local: bool = False
    processes: int = 2  #: one cannot offer ten times the capacity
    library: Path = OWN_TREE
    millicores: int = 100  #: of each daemon


USUAL = Conditions()


class _Site(NamedTuple):
    """A running cluster and its programs."""

    pids: Sequence[int]
    greedy: Workers
    holders: Workers  #: the local ones, and the remote ones
    views: Callable[[], list[int]]  #: returns counters of the view changes, or etcd's term


def overload(bench: Bench, conditions: Conditions = USUAL) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    if conditions.is_local and os.geteuid():
        raise VsyncError("--local needs root, because the user who runs the daemons is an operator")
    starts = {"dlm": partial(_start_ours, bench.transport)}
    starts |= {peer: partial(_start_etcd) for peer in present_peers(bench.options.peers, [PEER])}
    runs: dict[str, list[Figures]] = {system: [] for system in starts}
    for _ in range(bench.options.rounds):
        for system, start in starts.items():
            bench.tell(f"overload: {system}")
            with ExitStack() as stack:
                runs[system].append(_measure(start(stack, conditions), conditions.millicores))
    via = "vsyncd" if conditions.is_local else "TLS"
    for case, unit in runs["dlm"][0]:
        combine = sum if unit in COUNTS else median
        found = {system: Sample(combine([run[case, unit] for run in runs[system]])) for system in runs}
        yield from bench.rows(
            OVERLOAD, case, found.pop("dlm"), found, unit=unit, via=via, callers=conditions.processes
        )


def _start_ours(transport: str, stack: ExitStack, conditions: Conditions) -> _Site:
    cluster = LocalCluster(settings={"transport": transport})
    cluster.folder.chmod(0o711)  # other users must reach the sockets
    access = RemoteAccess(cluster)
    remote_url = access.url("a", key=access.new_key("greedy", programs.GREEDY_USER))
    places = [node.url for node in cluster.nodes], [access.url(*order) for order in ANY_NODE]
    stack.enter_context(cluster)
    holders = stack.enter_context(Workers((programs.holders, (urls,)) for urls in places))
    stack.enter_context(library_of(conditions.library))
    job = programs.greedy, (cluster["a"].url if conditions.is_local else remote_url,)
    greedy = stack.enter_context(Workers([job] * conditions.processes))
    pids = [node.pid for node in cluster.nodes]
    return _Site(pids, greedy, holders, lambda: [views_at(cluster, name) for name in cluster.names])


def _start_etcd(stack: ExitStack, conditions: Conditions) -> _Site:
    """The leases last as long as a local and a remote lock do without a node."""
    cluster, timing = stack.enter_context(EtcdCluster()), Settings().timing
    ports, leader = [cluster.target(node)[1] for node in NODES], cluster.leader()
    leases_s = timing.lease // 10**6, (timing.lease + timing.keep) // 10**6
    holders = stack.enter_context(Workers((programs.etcd_holders, (ports, each)) for each in leases_s))
    greedy = stack.enter_context(Workers([(programs.etcd_greedy, (ports[leader],))] * conditions.processes))
    observer = stack.enter_context(closing(Etcd(cluster.target(leader))))
    return _Site([cluster.process(node).pid for node in NODES], greedy, holders, lambda: [observer.term()])


def _measure(site: _Site, millicores: int) -> Figures:
    processes, views_before = len(site.greedy.pids), site.views()

    def offer(callers: int, rate: float, seconds: float) -> tuple[float, float]:
        """Return the calls and the grants per second."""
        load = -(-callers // processes), rate / processes
        site.greedy.each(*load)
        time.sleep(SETTLE_S)
        began = time.monotonic()
        site.greedy.each(*load)
        time.sleep(seconds)
        took = time.monotonic() - began
        calls, grants = zip(*site.greedy.each(*load), strict=True)
        return sum(calls) / took, sum(map(len, grants)) / took

    with cpu_limit(site.pids, millicores):
        capacity = max(offer(callers, 0, SEARCH_S)[1] for callers in CALLERS)
        if not capacity:
            raise VsyncError(f"no lock is granted with {millicores} millicores")
        bursts = {}
        for multiple in MULTIPLES:
            bursts[multiple] = offer(0, multiple * capacity, BURST_S)
            capacity = max(capacity, bursts[multiple][1])
        burst_end = time.monotonic()
        site.greedy.each(0, NORMAL * capacity / processes)
        time.sleep(NORMAL_S + TIMEOUT_S)
        grants = [grant for _, each in site.greedy.each(0, 0) for grant in each]
        local, remote = site.holders.each()
    figures = {("capacity", "1/s"): capacity}
    for multiple, (offered, granted) in bursts.items():
        figures[f"offered at {multiple}x", "1/s"] = offered
        figures[f"offered at {multiple}x, of capacity", "%"] = 100 * offered / capacity
        figures[f"granted at {multiple}x", "1/s"] = granted
        figures[f"granted at {multiple}x, of capacity", "%"] = 100 * granted / capacity
    return figures | {
        (f"recovery, observed for {NORMAL_S:g} s", "s"): recovery_s(grants, burst_end, NORMAL * capacity),
        ("view changes", "views"): max(now - then for now, then in zip(site.views(), views_before, strict=True)),
        ("interrupted, local", "clients"): local,
        ("interrupted, remote", "clients"): remote,
    }


def recovery_s(grants: Sequence[Call], burst_end: float, rate: float) -> float:
    """Return how long after the burst new calls are granted in time again, or ``NORMAL_S`` if they are not."""
    in_time = Counter((began - burst_end) // STEP_S for began, granted in grants if granted - began <= TIMEOUT_S)
    bad = [step for step in range(round(NORMAL_S / STEP_S)) if in_time[step] < SERVED * rate * STEP_S]
    return STEP_S * (max(bad, default=-1) + 1)
