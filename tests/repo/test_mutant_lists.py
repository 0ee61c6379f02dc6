"""Every mutant of every ``mutants.py`` has a test that must catch it, and that test is never skipped."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutant_lists import all_mutants
from tests.mutation import IN_TESTS, case_id, fails_with, reverted

ROOT = Path(__file__).parents[2]


@pytest.mark.long
def test_every_mutant_has_a_test_that_always_runs():
    files = [path for path in ROOT.glob("tests/**/test_*.py") if "tests.mutation" in path.read_text()]
    always = "not (skip or skipif or xfail)"
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", always, *files]
    listing = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert listing.returncode == 0, listing.stdout + listing.stderr
    checked = set(re.findall(r"(mutant:.*)\]$", listing.stdout, re.MULTILINE))
    unchecked = [mutant.name for mutant in all_mutants() if case_id(mutant) not in checked]
    assert not unchecked, "decorate a scripted test with fails_with(): see docs/simulators.md"


def test_a_name_identifies_one_bug():
    """Otherwise the test of one mutant would count for another."""
    changes = {}
    for mutant in all_mutants():
        assert changes.setdefault(mutant.name, mutant.changes) == mutant.changes, mutant.name


def test_mutants_fit_the_source_and_leave_it_whole():
    """The gate collects all test files, so this includes the mutants of tests that run only in another tier."""
    for mutant in dict.fromkeys([*all_mutants(), *IN_TESTS]):
        before = [function.__code__ for function, _, _ in mutant.changes]
        with mutant.alive():
            assert not {function.__code__ for function, _, _ in mutant.changes} & {*before}
        assert [function.__code__ for function, _, _ in mutant.changes] == before


def answer():
    return 42


@pytest.mark.parametrize(
    ("old", "new", "error", "text"),
    [
        ("42", "6 * 7", pytest.fail.Exception, "no longer notices"),
        ("41", "0", ValueError, "0 times"),
        ("42", "renamed", NameError, "renamed"),
    ],
)
def test_a_surviving_or_outdated_mutant_fails_its_test(old, new, error, text, monkeypatch):
    monkeypatch.setattr("tests.mutation.IN_TESTS", [])
    mutant = reverted(answer, old, new)

    @fails_with(mutant)
    def scenario():
        assert answer() == 42

    with pytest.raises(error, match=text):
        scenario(mutant=mutant)
