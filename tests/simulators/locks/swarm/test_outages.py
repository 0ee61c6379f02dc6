"""Seeds whose outages outlast the keep time break no rule, and resume locks late."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.effort import FRESH_SEED, effort
from tests.lab.locks.swarm.command import PROG, main
from tests.lab.locks.swarm.rare_states import ENOUGH_SEEDS, OUTAGE_SEED, OUTAGE_STATES, gaps
from tests.lab.locks.swarm.run import run_outages
from tests.lab.ring.tools.spread import spread
from tests.seeds import SEEDS


def test_the_command_counts_late_resumes(capsys):
    assert main(["--outages", "--seeds", "1..3"]) == 0
    counts = {line[9:]: int(line[:8]) for line in capsys.readouterr().out.splitlines()[:-1]}
    assert counts[OUTAGE_SEED] == 3
    assert counts["resumed late"] > 0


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
    met = Counter()
    for seed in range(1, ENOUGH_SEEDS + 1):
        outcome = run_outages(seed)
        assert not outcome.rule, f"{PROG} --outages --seed {seed}: {outcome.text}"
        met += outcome.met
        if all(met[state] for state in OUTAGE_STATES):
            break
    assert not [state for state in OUTAGE_STATES if not met[state]]
    assert met["resumed late"] >= met[OUTAGE_SEED]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_fresh_seeds_break_no_rule(record_property):
    seeds = range(1_000 + FRESH_SEED, 1_000 + effort(30, 100) + FRESH_SEED)
    record_property(SEEDS, f"tests.lab.locks.swarm --outages: seeds {seeds[0]} to {seeds[-1]}")
    outcomes = spread(run_outages, seeds, 2)
    assert not [f"{PROG} --outages --seed {each.seed}: {each.text}" for each in outcomes if each.rule]
