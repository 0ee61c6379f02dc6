"""The seeds for stored facts break no rule, meet all that matters, and find every mutant."""

from collections import Counter

import pytest

from tests.effort import FRESH_SEED, effort
from tests.known_seeds import breaks_its_known_seed
from tests.lab.locks.facts.mutants import MUTANTS, broken_rule
from tests.lab.locks.facts.plan import EPISODES, draw
from tests.lab.locks.facts.seeds import PROG, main, run_seed
from tests.mutation import case_id
from tests.seeds import SEEDS
from vsync.types.settings import POLICIES


def test_the_command_repeats_a_seed(capsys):
    lines = []
    run_seed(3, lines.append)
    assert main(["--seed", "3", "--trace"]) == 0
    assert capsys.readouterr().out.splitlines()[2:-2] == lines


def test_the_plans_have_every_policy_and_kind_of_node():
    plans = [draw(seed) for seed in range(1, 201)]
    assert {plan.options.quorum.policy for plan in plans} == set(POLICIES)
    assert any(0 in plan.options.votes for plan in plans)
    assert all(any(getattr(plan, trait) for plan in plans) for trait in ("diskless", "upgrades", "remote"))


def met_by(seeds):
    met = Counter()
    for outcome in map(run_seed, seeds):
        assert not outcome.rule, f"{PROG} --seed {outcome.seed}: {outcome.text}"
        met += outcome.met
    return met


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    met = met_by([*range(1, 101), 124])  # the first that replaces a node
    wanted = (
        "table lost", "job skipped", "stranger refused", "lockspace created", "recovery reported", "loss accepted",
        "call: outdated", "call: no_state_dir", "call: OutcomeUnknown", "a majority must continue", "nodes: set",
        "bad disks judged", "silence judged",
    )  # fmt: skip
    assert not [name for name in (*wanted, *EPISODES) if not met[name]]
    assert met["result judged"] > 10 * 100


@pytest.mark.long
@pytest.mark.timeout(900)
def test_fresh_seeds_break_no_rule(record_property):
    seeds = range(1_000 + FRESH_SEED, 1_000 + effort(40, 1_000) + FRESH_SEED)
    record_property(SEEDS, f"tests.lab.locks.facts: seeds {seeds[0]} to {seeds[-1]}")
    met_by(seeds)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("index", range(len(MUTANTS)), ids=[case_id(mutant) for mutant in MUTANTS])
def test_a_mutant_is_found(index):
    """The known seed comes first. The others are needed only after a change has shifted what the seeds do."""
    assert breaks_its_known_seed(MUTANTS[index]) or any(broken_rule(index, seed) for seed in range(1, 1001))
