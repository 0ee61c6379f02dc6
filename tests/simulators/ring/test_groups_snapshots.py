"""The seeds for snapshot files break no rule, and find every mutant."""

from collections import Counter
from unittest.mock import Mock

import pytest

from tests.effort import effort
from tests.known_seeds import breaks_its_known_seed
from tests.lab.ring.groups.replicas.state import Write
from tests.lab.ring.groups.snapshots.ledger import SnapshotLedger
from tests.lab.ring.groups.snapshots.mutants import MUTANTS, broken_rule
from tests.lab.ring.groups.snapshots.seeds import AIMED, WORKERS, main, run_seed
from tests.mutation import case_id, reverted
from vsync.replication import messages
from vsync.replication.copy import Copy


def test_the_command_repeats_a_seed(capsys):
    lines = []
    run_seed(2, lines.append)
    assert main(["--seed", "2", "--trace"]) == 0
    assert capsys.readouterr().out.splitlines()[:-2] == lines


def test_a_copy_may_lack_a_verdict_only_if_a_write_of_its_last_batch_has_raised():
    def is_complete(*batches):
        program = Mock(generation="1.1:1", group=None)
        program.log.entries, program.log.version = [entry for batch in batches for entry in batch], 0
        program.log.numbers.return_value = [abs(entry) for entry in program.log.entries]
        ledger = SnapshotLedger([program], is_planned=True)
        for number, batch in enumerate(batches, 1):
            writes = [Write(abs(entry), "plain", 0).encode() for entry in batch]
            ledger.sent(program, messages.encode(messages.WRITES, (1, 1, 1), bytes(16), number, 0, writes))
        ledger.look_at(program)
        return ledger.is_complete(program)

    assert is_complete([-1], [2])
    assert not is_complete([-1, 2])
    assert not is_complete([1], [-2])


@pytest.mark.long
def test_the_seeds_break_no_rule_and_meet_all_that_matters():
    met = Counter()
    for outcome in map(run_seed, range(1, effort(45, 500))):
        assert not outcome.rule, f"python -m tests.lab.ring.groups.snapshots --seed {outcome.seed}: {outcome.text}"
        met += outcome.met
    wanted = (
        "program loads its file",
        "program crashes while it writes its file",
        "program gives up its writes",
        "program gets StateLost",
        "program resumes",
        "program changes to a newer file",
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
    others = (seed for seed in range(1, 1000) if seed < 200 or seed % 10 in AIMED or seed % 20 == WORKERS)
    assert breaks_its_known_seed(mutant) or any(broken_rule(index, seed) == mutant.origin for seed in others), (
        "find a seed: python -m tests.known_seeds"
    )


@pytest.mark.long
def test_a_rare_mutant_is_found_by_its_seed():
    """Only one seed in thousands compares foreign outcomes, so a search would take too long."""
    seed = 4085
    assert not run_seed(seed).rule
    with reverted(Copy.load, " and self.epoch != _FOREIGN", "").alive():
        assert run_seed(seed).rule == "DICT-DIVERGED"
