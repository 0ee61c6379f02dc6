"""The search for a seed that catches a mutant. It always begins with seed 1, so its result never varies."""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from tests.lab.mutant import Mutant
from tests.sim.registry import SIMULATORS, Simulator
from vsync.testing.evs_views import Violation

RUNS = 600  #: that a mutant may survive
_SEEDS = range(1, 200_000)  # ends the search for a mutant whose needs no plan meets

#: Each mutant that a search must catch, with its simulator.
SEARCHED = [(each, mutant) for each in SIMULATORS.values() for mutant in each.mutants if not mutant.is_scripted]


class Caught(NamedTuple):
    """The first seed that catches a mutant."""

    seed: int
    runs: int  #: of the search. It skips the seeds that lack what the mutant needs
    rule: str


def search(simulator: Simulator, mutant: Mutant, runs: int = RUNS) -> Caught | None:
    """Run seeds until the mutant breaks a rule. Return ``None`` if it survives.

    Raises ``Violation`` if such a seed also fails without the mutant, because the product then has a bug.
    """
    seeds = (seed for seed in _SEEDS if mutant.needs is None or mutant.needs(simulator.draw(seed)))
    for count, seed in enumerate(islice(seeds, runs), 1):
        with mutant.alive():
            rule = mutant.run(seed, simulator.run).rule
        if rule and (rule == mutant.origin or not simulator.is_strict):
            if (real := mutant.run(seed, simulator.run)).rule:
                raise Violation(real.rule, f"seed {seed} also fails without the mutant: {real.text}")
            return Caught(seed, count, rule)
    return None
