"""The deadlines of a storm."""

import pytest

from tests.lab.locks.storm.faults import LEASES
from tests.lab.locks.storm.run import WHOLE_S, Plan
from vsync.ring.roll_call.times import pace_of
from vsync.types.timing import Timing


@pytest.mark.parametrize("factor", [factor for factor in LEASES if factor >= 1])
def test_a_storm_waits_for_the_long_probation_of_each_lease_that_it_sets(factor):
    plan = Plan()
    lease_s = factor * plan.lease_s
    assert plan.whole_s(lease_s) > pace_of(Timing(lease=round(lease_s * 1e6))).long_probation / 1e6


@pytest.mark.parametrize("fast", [False, True])
def test_a_storm_waits_no_longer_while_the_lease_is_unchanged(fast):
    plan = Plan(fast=fast)
    assert plan.whole_s(plan.lease_s) == pytest.approx(WHOLE_S)
