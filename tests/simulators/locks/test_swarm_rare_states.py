"""The swarm reaches its rare states."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.lab.locks.swarm.rare_states import ENOUGH_SEEDS, KEPT_SEED, RARE_STATES, gaps
from tests.sim.checks import meet_all


def test_only_a_large_run_has_gaps():
    met = Counter(dict.fromkeys(RARE_STATES, ENOUGH_SEEDS))
    assert not gaps(met)
    met["all disks lost"], met["kept"] = 0, 3 * met["resumed"] + 1
    assert gaps(met) == ["never reached: all disks lost", "less than a third of the kept locks were resumed"]
    met[KEPT_SEED] -= 1
    assert not gaps(met)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_reach_every_state_and_resume_a_third_of_the_kept_locks():
    met = meet_all("kept", RARE_STATES, least=40)
    assert 3 * met["resumed"] >= met["kept"]
