"""The seeds for replicated states break no rule, meet all that matters, and find every mutant."""

from collections import Counter

import pytest

from tests.effort import FRESH_SEED, effort
from tests.known_seeds import breaks_its_known_seed
from tests.lab.ring.states.mutants import MUTANTS, broken_rule
from tests.lab.ring.states.plan import EPISODES
from tests.lab.ring.states.seeds import PROG, main, run_seed
from tests.mutation import case_id
from tests.seeds import SEEDS


def met_by(seeds):
    met = Counter()
    for outcome in map(run_seed, seeds):
        assert not outcome.rule, f"{PROG} --seed {outcome.seed}: {outcome.text}"
        met += outcome.met
    return met


def test_the_first_seeds_lose_no_write():
    assert met_by(range(1, 6))["answer judged"] > 50


def test_the_command_repeats_a_seed(capsys):
    lines = []
    run_seed(3, lines.append)
    assert main(["--seed", "3", "--trace"]) == 0
    assert capsys.readouterr().out.splitlines()[2:-2] == lines


@pytest.mark.long
def test_a_seed_does_not_depend_on_addresses_in_memory():
    """In this seed, several callers of one program wait for the same signal."""
    traces = [[] for _ in range(8)]
    for lines in traces:
        run_seed(7, lines.append)
    assert all(lines == traces[0] for lines in traces)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_further_seeds_break_no_rule_and_meet_all_that_matters():
    met = met_by([*range(6, 151), 173])  # the first that adds or removes a node
    wanted = (
        "a majority must continue", "disk renewed", "nodes: set", "accept_loss: ok", "delete: ok", "discard: ok",
        "resume: ok", "read: StateLost", "write: Rejected", "write: Diverged", "write: ResultLost",
        "write: NotMember", "write: no_space", "program: kill", "program: disconnect",
    )  # fmt: skip
    assert not [name for name in (*wanted, *EPISODES) if not met[name]]


@pytest.mark.long
@pytest.mark.timeout(900)
def test_fresh_seeds_break_no_rule(record_property):
    seeds = range(1_000 + FRESH_SEED, 1_000 + effort(60, 1_000) + FRESH_SEED)
    record_property(SEEDS, f"tests.lab.ring.states: seeds {seeds[0]} to {seeds[-1]}")
    met_by(seeds)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("index", range(len(MUTANTS)), ids=[case_id(mutant) for mutant in MUTANTS])
def test_a_mutant_is_found(index):
    """The known seed comes first. The others are needed only after a change has shifted what the seeds do."""
    mutant = MUTANTS[index]
    assert breaks_its_known_seed(mutant) or any(
        broken_rule(index, seed) == mutant.origin for seed in range(1, 1001)
    )
