"""The lists in tests/regressions: every test they name exists, every numbered case has a line and a test."""

import re
import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.lab.locks.mutants import MUTANTS
from tests.regressions.lists import LISTS, SHORT, references, resolve

ROOT = Path(__file__).parents[2]
GUARANTEES = (ROOT / "docs/guarantees.md").read_text()
DESIGN = (
    *("C1", "C2", "C3", "C4", "C5", "C10", "C11", "C14", "D1", "D2", "D3", "D7", "D9"),
    *("A1", "A2", "A3", "A4", "B2", "B3", "E1", "E2", "F1"),
)
#: By list: its numbered cases, and how many tests it names at least.
CASES = {
    "applications": ([str(number) for number in range(47, 67)], 20),
    "group-communication": ([str(number) for number in range(1, 38)], 60),
    "lock-managers": ([f"S{number}" for number in range(1, 74)], 73),
    "lock-recovery": (list(DESIGN), 30),
}


def rows(name: str) -> dict[str, str]:
    """The last column of each numbered line."""
    text = (LISTS / f"{name}.md").read_text()
    return dict(re.findall(r"^\| ([A-Z]?\d+) \|.*\| ([^|]+) \|$", text, re.M))


@pytest.mark.parametrize("name", CASES)
def test_every_case_has_a_line(name):
    assert sorted(rows(name)) == sorted(CASES[name][0])


@pytest.mark.parametrize("name", [*CASES, "guarantees"])
def test_every_test_that_is_named_exists(name):
    named = list(references(name))
    assert [reference for reference in named if not resolve(*reference)] == []
    assert len(named) >= (CASES[name][1] if name in CASES else len(statements(GUARANTEES)))


def statements(page: str) -> list[str]:
    """The name of each row, item and paragraph. Only headings and heads of tables are left out.

    The name is the first cell, the bold words or the first five words. Links and line breaks do not count.
    """
    page = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", page)
    page = re.sub(r"^#.*|^\|.*\n\|---.*", "", page, flags=re.M)
    found = []
    for block in re.split(r"\n\n|\n(?=\||- )", page):
        if words := block.split():
            text = " ".join(words)
            begin = re.match(r"\| ([^|]+) \||- \*\*(.+?)\*\*", text)
            found.append((begin[1] or begin[2]).strip("*") if begin else " ".join(words[:5]) + " …")
    return found


def guarantee_rows() -> list[tuple[str, str]]:
    """The statement and the tests of each row."""
    return re.findall(r"^\| ([^|]+) \| ([^|]+) \|\n(?!\|---)", (LISTS / "guarantees.md").read_text(), re.M)


def test_every_statement_of_the_guarantees_has_a_test():
    lines = guarantee_rows()
    assert [name for name, _ in lines] == statements(GUARANTEES), (
        "each statement of docs/guarantees.md needs a row in tests/regressions/guarantees.md, in the same order"
    )
    assert [name for name, tests in lines if "::test_" not in tests] == []


def gate_tests_in(files: set[str]) -> set[str]:
    """The functions that have a case in the gate. Only pytest knows the marks of modules and parameters."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--tier", "gate", *sorted(files)]
    listing = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert listing.returncode == 0, listing.stdout + listing.stderr
    return {line.partition("[")[0] for line in listing.stdout.splitlines()}


def test_every_statement_of_the_guarantees_has_a_test_in_the_gate():
    in_gate = gate_tests_in({file for file, _ in references("guarantees")})
    named, unchecked = references("guarantees"), []
    for statement, tests in guarantee_rows():
        count = sum("::" in code or "…_" in code for code in tests.split("`")[1::2])
        functions = [function for reference in islice(named, count) for function in resolve(*reference)]
        if in_gate.isdisjoint(functions) and "Not in the gate: " not in tests:
            unchecked.append(statement)
    assert list(named) == [], "a test is named outside the rows"
    assert unchecked == [], "script these under the virtual clock: see docs/testing.md"


def test_a_bug_of_other_lock_managers_has_a_test_or_cannot_occur():
    for case, here in rows("lock-managers").items():
        assert "::test_" in here or here.startswith("Cannot occur: "), case


def test_every_scenario_stands_in_its_line():
    """``test_s27_…`` belongs to the line S27, ``test_c5_…`` to C5."""
    for name, words in (("lock-managers", ("flight", "values", "members", "relatives")),
                        ("lock-recovery", ("chain", "time", "names", "join"))):  # fmt: skip
        lines = rows(name)
        for word in words:
            for case in re.findall(r"def test_([a-z]\d+)_", (ROOT / SHORT[word]).read_text()):
                assert f"{word}::test_{case}_" in lines[f"{case[0].upper()}{int(case[1:])}"]


def test_every_rule_of_the_lock_table_has_a_mutant():
    taken = {word for mutant in MUTANTS for word in re.findall(r"K\d+", mutant.origin)}
    assert taken == {f"K{number}" for number in range(1, 16)}
