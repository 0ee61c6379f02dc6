"""Seeds whose outages outlast the keep time break no rule, and resume locks late."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.lab.locks.swarm.rare_states import ENOUGH_SEEDS, OUTAGE_SEED, OUTAGE_STATES, gaps
from tests.lab.locks.swarm.run import run_outages
from tests.sim.checks import meet_all


def test_a_large_run_needs_many_late_resumes():
    met = Counter(dict.fromkeys(OUTAGE_STATES, ENOUGH_SEEDS))
    assert not gaps(met)
    met["resumed late"] -= 1
    assert gaps(met) == ["less than one lock per seed was resumed late"]


@pytest.mark.long
def test_a_seed_repeats_itself():
    """A dropped handle must be noticed at the same step, whenever the garbage collector runs."""
    first = next(outcome for seed in range(1, 20) if (outcome := run_outages(seed)).met["suspended handle dropped"])
    assert run_outages(first.seed).trace == first.trace


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_reach_every_state():
    met = meet_all("outages", OUTAGE_STATES)
    assert met["resumed late"] >= met[OUTAGE_SEED]
