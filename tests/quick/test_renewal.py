"""How the quick tests are chosen, and that the committed choice catches enough mutants."""

import subprocess
import sys

import pytest

from tests.effort import ROOT
from tests.quick import listing
from tests.quick.choice import CASE_S, FILE_S, cheapest
from tests.quick.trials import Cost

PROJECT = """
import inspect, subprocess, time, pytest
from product import double

@pytest.fixture(scope="module")
def server(): time.sleep(0.2)

def test_unrelated(server): ...
def test_reads_the_source(): assert "return" in inspect.getsource(double)
def test_misses(): assert double(2) == 4
def test_catches(): assert double(3) == 6
def test_waits(): time.sleep(0.2)
def test_starts_a_process(): subprocess.run(["true"])
def test_skips(): pytest.skip()
"""
TRIALS = """
from product import double
from tests.quick.trials import collected
from vsync.testing.mutants import Mutant

def work(trials):
    cases = list(trials.items)
    unrelated, reads_the_source, misses, catches, waits = cases[:5]
    costs = trials.costs(cases)
    assert list(costs) == cases[:5]
    assert costs[waits].own > costs[unrelated].own and not costs[waits].shared
    assert costs[unrelated].shared["test_it.py:server"] > costs[unrelated].own
    assert [case for case, calls in trials.callers(cases, [double]).items() if calls] == [misses, catches]
    square = Mutant("square", "", (double, "2 * number", "number * number"))
    assert trials.first_to_catch(square, cases) == catches
    assert trials.first_to_catch(square, [reads_the_source, misses]) is None
    return "finished"

assert collected(work) == "finished"
"""


def time_for(cases, seconds):
    return FILE_S + cases * CASE_S + seconds + 1e-9


def test_the_cheapest_cases_fill_the_time():
    costs = {"f.py::test_slow": Cost(3, {}), "f.py::test_fast": Cost(1, {}), "f.py::test_usual": Cost(2, {})}
    assert cheapest(costs, time_for(2, 3)) == {"f.py::test_fast", "f.py::test_usual"}


def test_a_large_matrix_leaves_time_for_other_functions():
    costs = {f"f.py::test_matrix[{n}]": Cost(1, {}) for n in range(100)} | {"f.py::test_other": Cost(2.5, {})}
    assert cheapest(costs, time_for(3, 4.5)) == {"f.py::test_matrix[0]", "f.py::test_matrix[1]", "f.py::test_other"}


def test_a_shared_fixture_is_paid_for_once():
    costs = {f"f.py::test_{n}": Cost(1, {"server": 5}) for n in range(3)}
    assert cheapest(costs, time_for(3, 8)) == set(costs)
    assert not cheapest(costs, 5.9)


def test_the_files_list_exactly_the_chosen_cases(tmp_path):
    cases = [
        "b.py::test_all[1]",
        "b.py::test_all[2]",
        "a.py::test_some[x y]",
        "a.py::test_some[z]",
        "c.py::test_no",
    ]
    paths, catches = (tmp_path / "tests.txt", tmp_path / "catches.toml"), {'a "mutant"': cases[2]}
    listing.write(cases, set(cases[:3]), catches, *paths)
    assert [case for case in cases if listing.is_listed(case, paths[0])] == cases[:3]
    assert listing.read_catches(paths[1]) == catches


def test_every_listed_file_exists():
    """If a file was moved, rename it in both generated files, or run ``python -m tests.quick``."""
    assert listing.listed_files()
    assert not [name for name in listing.listed_files() if not (ROOT / name).exists()]


@pytest.mark.long
def test_trials_measure_tests_and_find_the_one_that_catches_a_mutant(tmp_path, monkeypatch):
    (tmp_path / "product.py").write_text("def double(number):\n    return 2 * number\n")
    (tmp_path / "test_it.py").write_text(PROJECT)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    done = subprocess.run([sys.executable, "-c", TRIALS], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_quick_tests_catch_three_quarters_of_the_listed_mutants():
    done = subprocess.run(
        [sys.executable, "-m", "tests.quick", "--check"], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 0, f"{done.stdout}{done.stderr}\nrun: python -m tests.quick"
