"""Seeds with a memory limit refuse locks, and break no rule."""

from __future__ import annotations

import pytest

from tests.sim.checks import meet_all


@pytest.mark.long
def test_the_first_seeds_refuse_locks_and_break_no_rule():
    meet_all("memory", ("lock refused for lack of memory", "value refused for lack of memory"), range(1, 61))
