"""Each option that models real hosts catches a mutant that the same run without it misses."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.locks.mutants import MUTANTS
from tests.lab.ring.simulator.run import run
from tests.sim.registry import SIMULATORS
from tests.sim.search import search

pytestmark = pytest.mark.long

#: By option: the value that switches it off, and its mutant.
DIMENSIONS = {
    "leases": ((), "each gives out the lease that its own file says"),
    "settings_interval": (0, "a lease that has grown is waited for as before"),
    "other_clocks": (0.0, "a client reads its daemon's deadline by its own clock"),
    "unknown": (0.0, "an agent whose result is unknown has fenced the node"),
}


@pytest.mark.parametrize("option", DIMENSIONS)
def test_a_mutant_survives_without_its_dimension(option: str) -> None:
    off, name = DIMENSIONS[option]
    (mutant,) = (each for each in MUTANTS if each.name == name)
    caught = search(SIMULATORS["locks"], mutant)
    assert caught is not None

    options = replace(mutant.stress, seed=caught.seed)
    (locks,) = mutant.plugins(caught.seed)
    if hasattr(options, option):
        options = replace(options, **{option: off})
    elif hasattr(locks.options.programs, option):
        locks.options = replace(locks.options, programs=replace(locks.options.programs, **{option: off}))
    else:
        locks.options = replace(locks.options, **{option: off})
    with mutant.alive():
        assert run(options, [locks]).violation is None
