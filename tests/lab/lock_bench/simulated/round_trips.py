"""``sim-round-trips``: the mean time of a lock in round trips of the network, for both kinds of ``answer``.

- *quiet*: a new name in an idle ring, at each node equally often, in a random order.
- *busy*: each node has a caller that locks new names without a pause.
- *hand-over*: from a release to the next grant. Three nodes have a waiter each, and hold for 5 to 15 ms.

The way between a program and its node is taken off, and CPU time does not count.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from random import Random
from statistics import mean

from tests.lab.lock_bench.simulated.host import LOCAL_US
from tests.lab.lock_bench.simulated.lab import MS, Lab, S
from tests.lab.lock_bench.simulated.program import Grant, Program
from tests.lab.lock_bench.simulated.rows import simulated_rows
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row, Sample

WHAT = "sim-round-trips"
UNIT = "round trips"
NODES: Sequence[int] = (3, 5, 9, 16)
DELAY = MS
LOCKS = 20  #: of each case, for each round


def rows(options: Options, tell: Tell) -> Iterator[Row]:
    """Yield ``stable`` beside ``delivery``, and their difference. Raises ``VsyncError``."""
    for nodes in NODES:
        labs = {answer: Lab(nodes, DELAY, answer) for answer in ("delivery", "stable")}
        for case, measure in (("quiet", _quiet), ("busy", _busy), ("hand-over", _hand_over)):
            tell(f"{WHAT}: {nodes} nodes, {case}")
            delivery, stable = (
                (mean(measure(lab, LOCKS * options.rounds, Random(case))) - 2 * LOCAL_US) / (2 * DELAY)
                for lab in labs.values()
            )
            peers = {"delivery": Sample(delivery)}
            yield from simulated_rows(WHAT, f"{case}, stable", nodes, UNIT, Sample(stable), peers)
            yield from simulated_rows(WHAT, f"{case}, added by stable", nodes, UNIT, Sample(stable - delivery))


def _quiet(lab: Lab, locks: int, chance: Random) -> list[int]:
    grants: list[Grant] = []
    programs = [Program(lab, host, grants) for host in lab.hosts]
    turns = programs * math.ceil(locks / len(programs))
    chance.shuffle(turns)
    for program in turns:
        program.pair(lab.new_name())
        _await_grants(lab, grants, len(grants) + 1)
        lab.run(8 * len(programs) * DELAY + chance.randrange(10 * MS, 60 * MS))  # the token comes to rest
    return [grant.granted - grant.asked for grant in grants]


def _busy(lab: Lab, locks: int, chance: Random) -> list[int]:
    grants: list[Grant] = []
    programs = [Program(lab, host, grants) for host in lab.hosts]
    for program in programs:
        program.repeat(lab.new_name, pause=lambda: chance.randrange(100))
    return [grant.granted - grant.asked for grant in _steady(lab, programs, grants, locks)]


def _hand_over(lab: Lab, locks: int, chance: Random) -> list[int]:
    grants: list[Grant] = []
    name = lab.new_name()
    programs = [Program(lab, host, grants) for host in chance.sample(lab.hosts, 3)]
    for program in programs:
        program.repeat(lambda: name, hold=lambda: chance.randrange(5 * MS, 15 * MS))
    steady = _steady(lab, programs, grants, locks)
    return [second.granted - first.released for first, second in itertools.pairwise(steady)]


def _steady(lab: Lab, programs: Sequence[Program], grants: list[Grant], locks: int) -> list[Grant]:
    """Return so many grants, after two for each program that do not count. Then stop the programs."""
    first = 2 * len(programs)
    _await_grants(lab, grants, first + locks)
    for program in programs:
        program.stop()
    lab.run(S)
    return grants[first : first + locks]


def _await_grants(lab: Lab, grants: list[Grant], count: int) -> None:
    while (before := len(grants)) < count:
        lab.wait(lambda: len(grants) > before, "no lock is granted")
