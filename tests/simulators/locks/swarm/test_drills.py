"""The first seeds with drills play each of them to its end, and break no rule."""

from __future__ import annotations

import pytest

from tests.lab.locks.swarm.drills import DRILLS, draw_drills
from tests.lab.locks.swarm.plan import draw_plan
from tests.sim.checks import meet_all


@pytest.mark.long
def test_each_drill_is_played_to_its_end():
    seeds = (seed for seed in range(1, 301) if draw_drills(draw_plan(seed, kept=True)))
    meet_all("kept", [f"drill: {name}" for name in DRILLS], seeds)
