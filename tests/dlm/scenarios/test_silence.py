"""Locks on a network that stands still for seconds and then delivers everything."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.locks.mutants import CALM, MUTANTS
from tests.lab.locks.workload import lock_plugins
from tests.lab.ring.simulator.options import SECOND, draw
from tests.lab.ring.simulator.run import run

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(1, 16))
def test_seeds(seed):
    nodes = 3 if seed % 4 else 5
    result = run(draw(seed, nodes, silence=10 * SECOND), lock_plugins(seed))
    assert result.violation is None, f"again: python -m tests.sim locks --seed {seed} --nodes {nodes} --silence 10"


@pytest.mark.parametrize(
    "name", ["a lease in a minority's ring", "nobody waits for leases of those who have vanished"]
)
def test_silences_alone_catch_a_wrong_lease(name):
    (mutant,) = (each for each in MUTANTS if each.name == name)
    options = replace(CALM, fault_interval=10**15, chaos=3 * SECOND, silence=SECOND // 2)

    def fails(seed, **changes):
        return run(replace(options, seed=seed, **changes), mutant.plugins(seed)).violation is not None

    with mutant.alive():
        seed = next(filter(fails, range(1, 41)))
        assert not fails(seed, silence=0)
    assert not fails(seed)
