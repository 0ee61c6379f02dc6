"""The loads. Each starts its processes at one system, and returns the function that measures one turn there."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from tests.lab.lock_bench.callers import MANY, Callers, by_time, of_daemons, of_peer
from tests.lab.lock_bench.compare.checkout import CheckoutCluster
from tests.lab.lock_bench.contention import Waiters
from tests.lab.lock_bench.measuring import Daemons
from tests.lab.lock_bench.pairs import ENTITY, SPARSE, TIMEOUT_S, at_daemon
from tests.lab.lock_bench.peers.services import Server
from tests.lab.ring_bench.ordering.group_members import Members, client_jobs
from tests.lab.ring_bench.replication.members import as_member
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Sample, sample
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError

RATE = "1/s"  #: the only unit in which a higher value is better
WAITERS = 12
MESSAGE_BYTES = 64
FIRST_LOCK = f"import dlm\nwith dlm.connect() as locks, locks.lock('first', timeout={TIMEOUT_S}): pass"
DLM_COMMAND = "import sys; from dlm.cli import main; sys.exit(main())"  #: what the installed script does


class Site(NamedTuple):
    """The running cluster of one checkout."""

    cluster: CheckoutCluster
    daemons: Daemons
    remote_url: str  #: empty unless the load is ``remote``


class Load(NamedTuple):
    """A load. Its functions take the stack that stops their processes, the system, and the seconds of a turn."""

    unit: str
    at_site: Callable[[ExitStack, Site, float], Measure]
    at_peer: Callable[[ExitStack, Server, float], Measure] | None = None
    remote: bool = False  #: whether the cluster must accept remote clients


def _pairs(way: str, count: int, unit: str = RATE) -> Load:
    """Return the load of ``count`` callers that lock in one of the ways of ``tests.lab.lock_bench.pairs``."""

    def in_unit(measure: Measure) -> Measure:
        return measure if unit == RATE else by_time(measure)

    def at_site(stack: ExitStack, site: Site, seconds: float) -> Measure:
        callers = stack.enter_context(of_daemons(site.daemons, "bench", count))
        return in_unit(partial(callers.measure, way, seconds, daemons=site.daemons))

    def at_peer(stack: ExitStack, server: Server, seconds: float) -> Measure:
        return in_unit(partial(stack.enter_context(of_peer(server, count)).measure, way, seconds))

    return Load(unit, at_site, at_peer)


def _contended(stack: ExitStack, system: Site | Server, seconds: float) -> Measure:
    waiters = stack.enter_context(Waiters(system.daemons if isinstance(system, Site) else system))
    return partial(waiters.measure, WAITERS, seconds)


def _remote(stack: ExitStack, site: Site, seconds: float) -> Measure:
    caller = stack.enter_context(Callers([(at_daemon, site.remote_url, "bench")]))
    return partial(caller.measure, ENTITY, seconds, daemons=site.daemons)


def _group(stack: ExitStack, site: Site, seconds: float) -> Measure:
    members = stack.enter_context(Members(client_jobs([node.url for node in site.daemons.nodes])))

    def turn() -> Sample:
        before, began = site.daemons.spent(), time.monotonic()
        rate = members.throughput(MESSAGE_BYTES, seconds).value
        messages = rate * (time.monotonic() - began)  # the daemons also work during the ramp-up before the count
        return Sample(rate, **site.daemons.spent_since(before).per_operation(messages))

    return turn


def _dict_writes(stack: ExitStack, site: Site, seconds: float) -> Measure:
    members = stack.enter_context(Workers((as_member, (node.url,)) for node in site.daemons.nodes))
    members.each("join")

    def turn() -> Sample:
        before = site.daemons.spent()
        members.ask(0, "begin", "write")
        time.sleep(seconds)
        times_us = members.ask(0, "end")
        costs = site.daemons.spent_since(before).per_operation(len(times_us))
        return sample(times_us, len(times_us) / sum(times_us) * 1e6, **costs)

    return turn


def _idle(stack: ExitStack, site: Site, seconds: float) -> Measure:
    """The value is the CPU time of all daemons, and one second counts as an operation."""

    def turn() -> Sample:
        before, began = site.daemons.spent(), time.monotonic()
        time.sleep(seconds)
        took = time.monotonic() - began
        found = Sample(0, **site.daemons.spent_since(before).per_operation(took))
        return replace(found, value=found.daemon_cpu_us or 0)

    return turn


def _program(arguments: Sequence[str], stack: ExitStack, site: Site, seconds: float) -> Measure:
    """The value is the CPU time of a Python process and its children, from start to exit."""
    environment = dict(os.environ, PYTHONPATH=str(site.cluster.tree), VSYNC_URL=site.cluster.nodes[0].url)
    # The warm-up compiles the bytecode, even if the tree is read-only.
    environment["PYTHONPYCACHEPREFIX"] = str(site.cluster.folder / "bytecode")
    environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def run_once() -> float:
        before = _children_cpu_s()
        done = subprocess.run([sys.executable, "-P", *arguments], env=environment, capture_output=True, check=False)
        if done.returncode:
            raise VsyncError(f"a program of {site.cluster.tree} failed: {done.stderr.decode(errors='replace')}")
        return (_children_cpu_s() - before) * 1e6

    def turn() -> Sample:
        until = time.monotonic() + seconds
        times_us = [run_once()]
        while time.monotonic() < until:
            times_us.append(run_once())
        return sample(times_us)

    return turn


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


LOADS: Mapping[str, Load] = {
    "entities-1": _pairs(ENTITY, 1),
    "entities-16": _pairs(ENTITY, MANY),
    "sparse": _pairs(SPARSE, 3, "us"),
    "contended": Load(RATE, _contended, _contended),
    "cached": _pairs("default with", 1),
    "remote": Load(RATE, _remote, remote=True),
    "group": Load(RATE, _group),
    "dict-writes": Load(RATE, _dict_writes),
    "idle": Load("us/s", _idle),
    "import": Load("us", partial(_program, ["-c", "import dlm"])),
    "first-lock": Load("us", partial(_program, ["-c", FIRST_LOCK])),
    "run": Load("us", partial(_program, ["-c", DLM_COMMAND, "run", "job", "--", "true"])),
}
DEFAULT_LOADS = ("entities-1", "entities-16", "sparse", "contended")
