"""``busy-thread``: programs with a node in them, one of which has a thread that computes all the time.

- *busy thread*: awaited pairs in that program. *busy thread elsewhere*: in another one, whose ring has the node of
  the busy one in it.
- ``via`` embedded: the ring is on a thread of the program; process: in a child (``vsync.Node(process=True)``).

Each is compared with the same without a busy thread, and *process* also with *embedded*. These are rows of
``lock-private`` and ``lock-shared``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from typing import NamedTuple

from tests.lab.lock_bench.callers import Callers
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.pairs import embedded
from tests.lab.ring_bench.report.rounds import Measure
from tests.lab.ring_bench.report.rows import Row, Sample
from vsync.testing.local_cluster import free_ports

NODES = 3
PAIRS_S = 0.5
BUSY = 0  #: number of the program with the busy thread
VIAS = ("embedded", "process")
CALM = "no busy thread"


class Case(NamedTuple):
    """One measurement: ``caller`` is the program whose pairs are counted."""

    what: str
    text: str
    caller: int


PRIVATE = [Case("lock-private", "awaited, busy thread", BUSY)]
SHARED = [
    Case("lock-shared", "awaited, busy thread", BUSY),
    Case("lock-shared", "awaited, busy thread elsewhere", BUSY + 1),
]


def busy_threads(bench: Bench) -> Iterator[Row]:
    """Yield the rows. Raises ``VsyncError``."""
    with ExitStack() as stack:
        bench.tell("busy-thread: programs are started")
        rings: dict[str, Callers] = {}
        for via in VIAS:
            ports = free_ports(NODES)
            programs = ((embedded, bench.transport, n, ports, "bench/busy", via == "process") for n in range(NODES))
            rings[via] = stack.enter_context(Callers(programs))
        for cases in (PRIVATE, SHARED):
            for case in cases:
                entrants = {
                    f"{via}, {load}": _measure(ring, case.caller, load)
                    for via, ring in rings.items()
                    for load in ("busy", "calm")
                }
                yield from busy_rows(bench, case, bench.contest(f"{case.what}, {case.text}", entrants))
            for ring in rings.values():  # two others know the name from now on
                for other in range(1, NODES):
                    ring.do("keep", other)


def busy_rows(bench: Bench, case: Case, found: Mapping[str, Sample]) -> Iterator[Row]:
    """Yield the rows of the samples ``found``, whose keys are ``via`` with "busy" or "calm"."""
    for via in VIAS:
        peers = {CALM: found[f"{via}, calm"]}
        if via != VIAS[0]:
            peers[VIAS[0]] = found[f"{VIAS[0]}, busy"]
        yield from bench.rows(case.what, case.text, found[f"{via}, busy"], peers, nodes=NODES, via=via, callers=1)


def _measure(ring: Callers, caller: int, load: str) -> Measure:
    """Return a measurement of one program's pairs while the program ``BUSY`` is busy or calm."""

    def measure() -> Sample:
        ring.do(load, BUSY)
        try:  # the CPU time would be that of the busy thread
            return replace(ring.measure("awaited", PAIRS_S, [caller]), cpu_us=None)
        finally:
            ring.do("calm", BUSY)

    return measure
