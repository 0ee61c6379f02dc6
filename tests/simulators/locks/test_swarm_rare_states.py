"""The swarm reaches its rare states, and its command fails if it does not."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.lab.locks.swarm import rare_states
from tests.lab.locks.swarm.command import main
from tests.lab.locks.swarm.rare_states import ENOUGH_SEEDS, KEPT_SEED, RARE_STATES, gaps
from tests.lab.locks.swarm.run import run_seed

RAREST = 66  #: this seed reaches the state that the first 40 miss, until a change shifts what seeds do


def test_only_a_large_run_has_gaps():
    met = Counter(dict.fromkeys(RARE_STATES, ENOUGH_SEEDS))
    assert not gaps(met)
    met["all disks lost"], met["kept"] = 0, 3 * met["resumed"] + 1
    assert gaps(met) == ["never reached: all disks lost", "less than a third of the kept locks were resumed"]
    met[KEPT_SEED] -= 1
    assert not gaps(met)


def test_the_command_prints_the_counts_and_fails_for_a_gap(monkeypatch, capsys):
    monkeypatch.setattr(rare_states, "ENOUGH_SEEDS", 1)
    assert main(["--kept", "--seeds", "1..1"]) == 1
    printed = capsys.readouterr().out
    assert f" 1 {KEPT_SEED}\n" in printed
    assert "never reached: " in printed


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_reach_every_state_and_resume_a_third_of_the_kept_locks():
    met = Counter()
    seeds = sorted(range(1, ENOUGH_SEEDS + 1), key=lambda seed: seed != RAREST)
    for count, seed in enumerate(seeds):
        outcome = run_seed(seed, kept=True)
        assert not outcome.rule, f"--kept --seed {seed}: {outcome.text}"
        met += outcome.met
        if count >= 40 and all(met[state] for state in RARE_STATES):
            break
    assert not [state for state in RARE_STATES if not met[state]]
    assert 3 * met["resumed"] >= met["kept"]
