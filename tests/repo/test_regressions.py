"""The lists in tests/regressions: every test they name exists, every numbered case has a line and a test."""

import re
from pathlib import Path

import pytest

from dlm.testing.mutants import MUTANTS

ROOT = Path(__file__).parents[2]
LISTS = ROOT / "tests/regressions"
#: Short names of files; each list says which of them it uses.
SHORT = {
    "tokens": "tests/vsync/scenarios/test_corosync_tokens.py",
    "membership": "tests/vsync/scenarios/test_corosync_membership.py",
    "others": "tests/vsync/scenarios/test_others.py",
    "found": "tests/vsync/scenarios/test_found_here.py",
    "flight": "tests/dlm/scenarios/test_in_flight.py",
    "values": "tests/dlm/scenarios/test_values_and_grants.py",
    "members": "tests/dlm/scenarios/test_members.py",
    "relatives": "tests/dlm/scenarios/test_plocks_and_lck.py",
    "guarantees": "tests/dlm/scenarios/test_guarantees.py",
    "majority": "tests/dlm/scenarios/test_lost_majority.py",
    **{word: f"tests/dlm/scenarios/test_pitfalls_{word}.py" for word in ("chain", "time", "names", "join")},
}
DESIGN = (
    *("C1", "C2", "C3", "C4", "C5", "C10", "C11", "C14", "D1", "D2", "D3", "D7", "D9"),
    *("A1", "A2", "A3", "A4", "B2", "B3", "E1", "E2", "F1"),
)
#: By list: its numbered cases, and how many tests it names at least.
CASES = {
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
    """``file::test``, where … stands for the file named before, or for the rest of a test's name."""
    path, named = ROOT, 0
    for text in re.findall(r"`([^`]*(?:::|…_)[^`]*)`", (LISTS / f"{name}.md").read_text()):
        file, test = text.split("::")[0], text.split("::")[-1]
        if not text.startswith("…"):
            path = ROOT / SHORT.get(file, file)
        function = re.escape(test).replace("…", r"\w*")
        assert re.search(rf"(def|class) {function}\b", path.read_text()), f"{text} is not in {path}"
        named += 1
    assert named >= (CASES[name][1] if name in CASES else len(statements()))


def statements() -> list[str]:
    """Of docs/guarantees.md: the first cell of each row of a table, and the bold words of each item of a list."""
    page = (ROOT / "docs/guarantees.md").read_text()
    cells = re.findall(r"^\| ([^|]+) \|.*\n(?!\|---)", page, re.M)
    items = re.findall(r"^- (\*\*.+?\*\*|.*)", page, re.M)
    return [text.strip("*") for text in cells + items]


def test_every_guarantee_has_a_test():
    tests = dict(re.findall(r"^\| ([^|]+) \| ([^|]+) \|\n(?!\|---)", (LISTS / "guarantees.md").read_text(), re.M))
    assert sorted(tests) == sorted(statements())
    assert [statement for statement, named in tests.items() if "::test_" not in named] == []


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
