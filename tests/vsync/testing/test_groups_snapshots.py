"""The seeds for snapshot files break no rule, and find every mutant."""

from collections import Counter

import pytest

from tests.effort import effort
from tests.mutation import case_id
from vsync.testing.groups.snapshots.mutants import MUTANTS, broken_rule
from vsync.testing.groups.snapshots.seeds import main, run_seed


def test_the_command_repeats_a_seed(capsys):
    lines = []
    run_seed(2, lines.append)
    assert main(["--seed", "2", "--trace"]) == 0
    assert capsys.readouterr().out.splitlines()[:-2] == lines


@pytest.mark.long
def test_the_seeds_break_no_rule_and_meet_all_that_matters():
    met = Counter()
    for outcome in map(run_seed, range(1, effort(45, 500))):
        assert not outcome.rule, f"python -m vsync.testing.groups.snapshots --seed {outcome.seed}: {outcome.text}"
        met += outcome.met
    wanted = (
        "program loads its file",
        "program crashes while it writes its file",
        "program gives up its writes",
        "program gets StateLost",
        "program resumes",
        "operator continues without some",
        "operator will crash everything",
        "operator will lose file",
        "operator will corrupt file",
        "operator will restore old file",
        "operator will bring foreign file",
        "operator will let a visitor write",
        "operator will scale in",
    )
    assert all(met[name] for name in wanted), met


@pytest.mark.long
@pytest.mark.parametrize("index", range(len(MUTANTS)), ids=[case_id(mutant) for mutant in MUTANTS])
def test_a_mutant_is_found(index):
    """The known seed comes first. The others are needed only after a change has shifted what the seeds do."""
    mutant = MUTANTS[index]
    assert any(broken_rule(index, seed) == mutant.origin for seed in (mutant.seed, *range(1, 200))), (
        "find a seed: python -m tests.known_seeds"
    )
