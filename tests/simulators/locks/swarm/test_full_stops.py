"""The seeds of ``--full-stops`` break no rule, and they reach the states that the rules are about."""

import re
from collections import Counter

import pytest

from tests.effort import FRESH_SEED, effort
from tests.lab.locks.swarm.command import PROG, main
from tests.lab.locks.swarm.plan import draw_plan
from tests.lab.locks.swarm.rare_states import ENOUGH_SEEDS, FULL_STOP_SEED, FULL_STOP_STATES, gaps
from tests.lab.locks.swarm.run import run_full_stop
from tests.lab.ring.tools.spread import spread
from tests.seeds import SEEDS


def test_the_command_counts_the_restored_tables(capsys):
    assert main(["--full-stops", "--seed", "1"]) == 0
    assert re.search(r" [1-9] table restored\n", capsys.readouterr().out)


def test_a_large_run_must_restore_the_table_in_half_of_its_seeds():
    met = Counter(dict.fromkeys(FULL_STOP_STATES, ENOUGH_SEEDS))
    assert not gaps(met)
    met["table restored"] = ENOUGH_SEEDS // 2 - 1
    assert len(gaps(met)) == 1


def test_the_ordinary_swarm_draws_full_stops():
    assert any(draw_plan(seed).full_stop for seed in range(1, 301))


def test_a_seed_repeats_itself():
    assert run_full_stop(3).trace == run_full_stop(3).trace


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_reach_every_state():
    met = Counter()
    for seed in range(1, ENOUGH_SEEDS + 1):
        outcome = run_full_stop(seed)
        assert not outcome.rule, f"{PROG} --full-stops --seed {seed}: {outcome.text}"
        met += outcome.met
        if seed >= 40 and all(met[state] for state in FULL_STOP_STATES):
            break
    assert not [state for state in FULL_STOP_STATES if not met[state]]
    assert 2 * met["table restored"] >= met[FULL_STOP_SEED]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_fresh_seeds_break_no_rule(record_property):
    seeds = range(1_000 + FRESH_SEED, 1_000 + effort(60, 500) + FRESH_SEED)
    record_property(SEEDS, f"tests.lab.locks.swarm --full-stops: seeds {seeds[0]} to {seeds[-1]}")
    broken = [each for each in spread(run_full_stop, seeds, 2) if each.rule]
    assert not [f"{PROG} --full-stops --seed {each.seed}: {each.text}" for each in broken]
