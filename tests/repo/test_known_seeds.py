"""The file of known seeds, and the command that renews it."""

import re
import tomllib

import pytest

from tests import known_seeds
from tests.effort import ROOT
from tests.known_seeds import SEEDED, Seeded, as_text, main
from tests.lab.ring import mutants
from tests.lab.ring.mutants import KNOWN_SEEDS, Mutant
from tests.mutation import case_id


def test_the_file_has_a_seed_for_each_mutant_and_no_other():
    seeds = {each.mutant.name: each.mutant.seed for each in SEEDED}
    assert len(seeds) == len(SEEDED), "two mutants have the same name"
    assert KNOWN_SEEDS.read_text() == as_text(seeds), "run: python -m tests.known_seeds NAME"


def test_no_list_pins_a_seed_itself():
    lists = list(ROOT.glob("tests/lab/**/mutants.py"))
    assert len(lists) >= 4
    assert not [path for path in lists if re.search(r"\bseed=\d", path.read_text())]


@pytest.fixture(scope="module")
def broken_rules():
    """By workload and seed. Many mutants share both, and a run always has the same result."""
    return {}


@pytest.mark.parametrize("each", SEEDED, ids=lambda each: case_id(each.mutant).replace("mutant:", "seed-of:"))
def test_a_known_seed_breaks_no_rule(each, broken_rules):
    """Each case fails if the product has the bug of its mutant."""
    run = each.workload, each.mutant.seed
    if run not in broken_rules:
        broken_rules[run] = each.broken_rule(each.mutant.seed)
    assert not broken_rules[run]


def size():
    return 1


@pytest.fixture
def renew(monkeypatch, tmp_path):
    """Renew the known seed 5 of one mutant, whose simulator is given. Return the exit code and the new seed."""

    def renew(broken_rule, rule=""):
        mutant = Mutant("too large", "", (size, "1", "2"))
        monkeypatch.setattr(known_seeds, "SEEDED", [Seeded(mutant, broken_rule, rule)])
        monkeypatch.setattr(mutants, "_known_seeds", lambda: {"too large": 5})
        code = main(["--seeds", "9"], tmp_path / "seeds.toml")
        return code, tomllib.loads((tmp_path / "seeds.toml").read_text())["too large"]

    return renew


def test_a_seed_that_still_catches_its_mutant_stays(renew):
    assert renew(lambda seed: "SIZE" if size() > 1 else "") == (0, 5)


def test_a_seed_that_no_longer_catches_its_mutant_is_replaced(renew):
    assert renew(lambda seed: "SIZE" if size() > 1 and seed > 6 else "") == (0, 7)


def test_a_seed_does_not_count_if_it_also_fails_without_the_mutant(renew):
    assert renew(lambda seed: "SIZE" if seed < 6 or size() > 1 else "") == (0, 6)


def test_a_seed_does_not_count_if_it_breaks_another_rule(renew):
    assert renew(lambda seed: "" if size() == 1 else "SIZE" if seed == 8 else "OTHER", "SIZE") == (0, 8)


def test_a_survivor_fails_the_command_and_keeps_its_seed(renew):
    assert renew(lambda seed: "") == (1, 5)
