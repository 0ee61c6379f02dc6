"""Seeds of founding and scaling, some of them with locks."""

from dataclasses import replace

import pytest

from dlm.table.copies.keep_time import KeepTime
from dlm.table.copies.lease import Lease
from tests.effort import effort
from tests.lab.locks.autopilot import Locks, has_locks
from tests.lab.ring.autopilot.plan import Plan, draw
from tests.lab.ring.autopilot.seeds import run_seed
from tests.mutation import fails_with, reverted
from tests.sim.checks import met_by
from vsync.config.new_cluster import keep_at_start


@pytest.mark.long
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    met = met_by("autopilot", range(1, effort(49, 301)))
    wanted = (
        "withdraws",
        "crash before a pledge",
        "crash after a pledge",
        "crash inside a node",
        "seeds partial",
        "seeds outdated",
        "in force: entry, which retires a node",
        "in force: duty, which retires a node",
        "in force: resignation",
        "in force: new secret",
        "locks granted",
        "ending: override_beside_a_standby",
    )
    assert all(met[name] for name in wanted), met


@pytest.mark.long
def test_members_crash_at_each_step_of_a_handover():
    seeds = [seed for seed in range(1, 400) if "interrupt_handover" in draw(seed).scaling_faults]
    met = met_by("autopilot", seeds[:16])
    assert all(met[f"crash at step {step} of a handover"] for step in (1, 2, 3, 4)), met


@pytest.mark.long
@pytest.mark.parametrize("voters", [0, 3])
def test_a_cluster_grows_to_twelve_nodes_and_shrinks_to_three(voters):
    plans = (each for each in map(draw, range(1, 2000)) if "grow_and_shrink" in each.routine)
    met = met_by("autopilot", [next(each.seed for each in plans if each.voters == voters)])
    assert met["grow_and_shrink"]
    assert met["joins"] >= 9


@fails_with(reverted(KeepTime.__init__, "host.config._former_keep", "0"))
@pytest.mark.parametrize("hosts", [1, 3])
def test_a_new_cluster_waits_before_its_first_grant(hosts):
    assert has_locks(1)
    outcome = run_seed(Plan(1, expect=hosts, seeds=hosts), Locks)
    assert outcome.rule != "AUTO-WAIT"
    if outcome.rule or not outcome.met["locks granted"]:
        pytest.fail(outcome.text)


def check_declared_wait(hosts, *declared):
    """The seeds draw everything but the size and the declared times, which are in seconds."""
    times = tuple((lease * 1_000_000, keep * 1_000_000) for lease, keep in declared)
    for seed in 8, 16:
        plan = replace(draw(seed), expect=hosts, seeds=hosts, others=0, reckless=False, split_seeds=False)
        outcome = run_seed(replace(plan, no_vote=0, declared=times, founding_faults=("kill", "partition")), Locks)
        assert outcome.rule != "AUTO-WAIT"
        if outcome.rule or not outcome.met["locks granted"]:
            pytest.fail(outcome.text)


@fails_with(reverted(keep_at_start, " and not stored_keep", ""))
def test_a_single_founder_waits_for_its_declared_keep_time():
    check_declared_wait(1, (2, 14))


@fails_with(reverted(keep_at_start, "max(stored_keep, config.timing.keep)", "stored_keep"))
def test_founders_that_disagree_wait_for_the_longest_keep_time():
    check_declared_wait(3, (2, 10), (2, 10), (3, 14))


@fails_with(reverted(Lease.installed, "= leases.known, now + stretched(leases.known)", "= 0, now"))
def test_founders_that_disagree_wait_for_the_longest_lease():
    check_declared_wait(3, (2, 10), (5, 10), (2, 10))
