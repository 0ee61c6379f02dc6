"""Seeds with a memory limit refuse locks, and break no rule."""

from __future__ import annotations

import pytest

from tests.lab.locks.swarm.plan import draw_short_memory
from tests.lab.locks.swarm.run import run_plan


@pytest.mark.long
def test_the_first_seeds_refuse_locks_and_break_no_rule():
    outcomes = [run_plan(draw_short_memory(seed)) for seed in (*range(1, 8), 14)]
    assert not [f"--memory --seed {each.seed}: {each.text}" for each in outcomes if each.rule]
    assert any(each.counted["lock refused for lack of memory"] for each in outcomes)
    assert any(each.counted["value refused for lack of memory"] for each in outcomes)
