"""``sim-loss``: one of three hosts loses packets, and a bystander at another one locks new names."""

from __future__ import annotations

from collections.abc import Iterator

from tests.lab.lock_bench.simulated.lab import MS, Lab, S
from tests.lab.lock_bench.simulated.program import Grant, Program
from tests.lab.lock_bench.simulated.rows import simulated_rows
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row, Sample, sample

WHAT = "sim-loss"
NODES = 3
DELAY = 250
WRITE = 2 * MS
PERCENTS = (1, 5)
PAUSE = 10 * MS  #: of the bystander, after each pair
SPAN = 10 * S  #: of a round


def rows(options: Options, tell: Tell) -> Iterator[Row]:
    """Yield the bystander's rate and waits, beside the rate without loss. Raises ``VsyncError``."""
    calm = _bystander(0, options.rounds, tell)
    yield from simulated_rows(WHAT, "no loss", NODES, "1/s", calm)
    for percent in PERCENTS:
        found = _bystander(percent, options.rounds, tell)
        yield from simulated_rows(WHAT, f"{percent} % loss", NODES, "1/s", found, {"no loss": calm})


def _bystander(percent: int, rounds: int, tell: Tell) -> Sample:
    """Return the figures of all rounds together. Each round has another seed, and the next host loses packets."""
    grants: list[Grant] = []
    took = 0
    for number in range(rounds):
        tell(f"{WHAT}: {percent} %, {number + 1} of {rounds}")
        took += _round(percent, number, grants)
    return sample([grant.granted - grant.asked for grant in grants], value=len(grants) * S / took)


def _round(percent: int, number: int, grants: list[Grant]) -> int:
    """Return how long the round took. It ends with a grant, so that a wait at its end counts."""
    lab = Lab(NODES, DELAY, seed=number)
    lab.write_us = WRITE
    lab.loss[lab.hosts[number % NODES - 1].id] = percent / 100
    began = lab.clock.now
    Program(lab, lab.hosts[number % NODES], grants).repeat(lab.new_name, pause=lambda: PAUSE)
    lab.run(SPAN)
    before = len(grants)
    lab.wait(lambda: len(grants) > before, "the bystander gets no lock")
    return lab.clock.now + PAUSE - began
