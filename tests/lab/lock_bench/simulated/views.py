"""``sim-slow-disks`` and ``sim-many-nodes``: the time from ``kill -9`` until all survivors have the new view."""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Iterator
from random import Random
from typing import NamedTuple

from tests.lab.lock_bench.simulated.lab import MS, Lab, S
from tests.lab.lock_bench.simulated.program import Grant, Program
from tests.lab.lock_bench.simulated.rows import simulated_rows
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row, Sample, sample_ms

DELAY = 250
GIVE_UP = 4  #: times the limit


class Case(NamedTuple):
    """A cluster, the time of its writes to disk, and the ``limit`` within which views are counted."""

    text: str
    nodes: int
    write: int
    counts_cpu: bool
    limit: int


CASES = {
    "sim-slow-disks": Case("writes of 50 ms", 16, 50 * MS, False, 2 * S),
    "sim-many-nodes": Case("CPU time counted", 32, 2 * MS, True, S),
}


def rows(what: str, options: Options, tell: Tell) -> Iterator[Row]:
    """Yield the time of the runs that brought a view, and how many did so in time. Raises ``VsyncError``."""
    case, times = CASES[what], []
    tell(f"{what}: {case.nodes} nodes are started")
    lab = Lab(case.nodes, DELAY)
    for number in range(options.rounds):
        tell(f"{what}: {number + 1} of {options.rounds}")
        for host in lab.hosts:
            if not host.up:
                host.start()
        lab.wait(lab.agreed, "the node that was killed does not join")
        if (took := _kill_one(lab, case, Random(number))) is not None:
            times.append(took)
    if times:
        yield from simulated_rows(what, case.text, case.nodes, "ms", sample_ms([took / MS for took in times]))
    in_time, runs = Sample(sum(took <= case.limit for took in times)), {"all runs": Sample(options.rounds)}
    yield from simulated_rows(what, f"view within {case.limit / S:g} s", case.nodes, "runs", in_time, runs)


def _kill_one(lab: Lab, case: Case, chance: Random) -> int | None:
    """Return the time until the view, or ``None`` if none has come."""
    grants: list[Grant] = []
    for host in lab.hosts:  # so that each table has something that the others must agree on
        Program(lab, host, grants).pair(lab.new_name(), hold=S)
    lab.wait(lambda: len(grants) == len(lab.hosts), "not all nodes grant a lock")
    lab.run(chance.randrange(100 * MS, 300 * MS))
    began = lab.clock.now
    with _slow(lab, case):
        lab.kill(chance.choice(lab.hosts))
        if not lab.reaches(lab.agreed, GIVE_UP * case.limit):
            return None
    return max(host.view_at for host in lab.hosts if host.up) - began


@contextlib.contextmanager
def _slow(lab: Lab, case: Case) -> Iterator[None]:
    """Let disks and CPUs take their time. Garbage stays, as one host would be charged with that of all."""
    with contextlib.ExitStack() as stack:
        if gc.isenabled():
            gc.disable()
            stack.callback(gc.enable)
        lab.write_us, lab.counts_cpu = case.write, case.counts_cpu
        yield
        lab.write_us, lab.counts_cpu = 0, False
