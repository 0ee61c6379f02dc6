"""The seeds for semaphores break no rule, meet all that matters, and find every mutant."""

from collections import Counter

import pytest

from tests.effort import FRESH_SEED, effort
from tests.known_seeds import breaks_its_known_seed
from tests.lab.locks.semaphores.mutants import MUTANTS, broken_rule
from tests.lab.locks.semaphores.seeds import EPISODES, PROG, run_seed
from tests.mutation import case_id
from tests.seeds import SEEDS

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


def met_by(seeds):
    met = Counter()
    for outcome in map(run_seed, seeds):
        assert not outcome.rule, f"{PROG} --seed {outcome.seed}: {outcome.text}"
        met += outcome.met
    return met


def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    met = met_by(range(1, 31))
    wanted = (
        "call: ok", "granted beyond the usual size", "order judged",
        "size judged", "saved table read", "call: Interrupted", "call: LockLost", "call: LockTimeout",
    )  # fmt: skip
    assert not [name for name in (*wanted, *EPISODES) if not met[name]]


def test_fresh_seeds_break_no_rule(record_property):
    seeds = range(1_000 + FRESH_SEED, 1_000 + effort(20, 500) + FRESH_SEED)
    record_property(SEEDS, f"tests.lab.locks.semaphores: seeds {seeds[0]} to {seeds[-1]}")
    met_by(seeds)


@pytest.mark.parametrize("index", range(len(MUTANTS)), ids=[case_id(mutant) for mutant in MUTANTS])
def test_a_mutant_is_found(index):
    """The known seed comes first. The others are needed only after a change has shifted what the seeds do."""
    assert breaks_its_known_seed(MUTANTS[index]) or any(broken_rule(index, seed) for seed in range(1, 301))
