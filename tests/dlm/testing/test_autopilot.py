"""Seeds of founding and scaling, some of them with locks."""

from collections import Counter

import pytest

from dlm.replication.keep_time import KeepTime
from dlm.testing.autopilot import Locks, has_locks
from tests.effort import FRESH_SEED, effort
from tests.mutation import fails_with, reverted
from tests.seeds import SEEDS
from vsync.testing.autopilot.plan import Plan
from vsync.testing.autopilot.seeds import run_seed


def run_all(seeds):
    met = Counter()
    for seed in seeds:
        outcome = run_seed(seed, Locks)
        assert not outcome.rule, f"python -m dlm.testing.autopilot --seed {seed}: {outcome.text}"
        met += outcome.met
    return met


@pytest.mark.long
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    met = run_all(range(1, effort(49, 301)))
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
    )
    assert all(met[name] for name in wanted), met


@pytest.mark.long
def test_fresh_seeds_break_no_rule(record_property):
    seeds = range(first := 1_000 + FRESH_SEED, first + effort(16, 200))
    record_property(SEEDS, f"dlm.testing.autopilot: seeds {seeds[0]} to {seeds[-1]}")
    run_all(seeds)


@fails_with(reverted(KeepTime.__init__, "host.config.former_keep", "0"))
@pytest.mark.parametrize("hosts", [1, 3])
def test_a_new_cluster_waits_before_its_first_grant(hosts):
    assert has_locks(1)
    outcome = run_seed(Plan(1, expect=hosts, seeds=hosts), Locks)
    assert outcome.rule != "AUTO-WAIT"
    if outcome.rule or not outcome.met["locks granted"]:
        pytest.fail(outcome.text)
