"""The seeds with a full stop break no rule, and they reach the states that the rules are about."""

from collections import Counter

import pytest

from tests.lab.locks.swarm.plan import draw_plan
from tests.lab.locks.swarm.rare_states import ENOUGH_SEEDS, FULL_STOP_SEED, FULL_STOP_STATES, gaps
from tests.lab.locks.swarm.run import run_full_stop
from tests.sim.checks import meet_all


def test_a_large_run_must_restore_the_table_in_half_of_its_seeds():
    met = Counter(dict.fromkeys(FULL_STOP_STATES, ENOUGH_SEEDS))
    assert not gaps(met)
    met["table restored"] = ENOUGH_SEEDS // 2 - 1
    assert len(gaps(met)) == 1


def test_the_ordinary_swarm_draws_full_stops():
    assert any(draw_plan(seed).full_stop for seed in range(1, 301))


@pytest.mark.long
def test_a_seed_repeats_itself():
    assert run_full_stop(3).trace == run_full_stop(3).trace


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_reach_every_state():
    met = meet_all("full-stops", FULL_STOP_STATES, least=40)
    assert 2 * met["table restored"] >= met[FULL_STOP_SEED]
