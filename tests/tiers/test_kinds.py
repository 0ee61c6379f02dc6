"""Marks decide the tier of a test, and only a live test may start a daemon."""

import re

import pytest

from tests.effort import ROOT
from tests.tiers.kinds import QUICK
from tests.tiers.project import run_pytest, selected

KINDS = """
from pytest import mark

def test_plain(): ...
@mark.long
def test_long(): ...
@mark.live
def test_live(): ...
@mark.long
@mark.live
def test_long_live(): ...
@mark.timing
def test_timing(): ...
@mark.alone
def test_alone(): ...
@mark.live
@mark.smoke
def test_smoke(): ...
"""
MATRIX = """
from pytest import mark

@mark.long(except_every=3)
@mark.parametrize("number", range(2))
@mark.parametrize("letter", "abc")
def test_it(letter, number): ...
"""
DAEMONS = """
import subprocess, sys, pytest
from vsync.testing.local_cluster import LocalCluster

@pytest.fixture(scope="module")
def shared():
    with LocalCluster(1) as cluster:
        yield cluster

@pytest.mark.live
def test_marked():
    with LocalCluster(1): ...

def test_direct():
    with LocalCluster(1): ...

def test_script():
    script = "from vsync.testing.local_cluster import LocalCluster\\nwith LocalCluster(1): ..."
    subprocess.run([sys.executable, "-c", script], check=True)

def test_none(): ...

def test_fixture(shared): ...
"""


@pytest.mark.parametrize(
    ("words", "names"),
    [
        ([], "plain smoke"),
        (["--tier", "gate"], "plain smoke"),
        (["--tier", "simulators"], "long"),
        (["--tier", "live"], "live long_live timing alone"),
        (["tests"], "plain long live long_live timing alone smoke"),
    ],
)
@pytest.mark.long(except_every=5)
def test_each_test_is_in_one_tier(tmp_path, words, names):
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\n")
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_it.py").write_text(KINDS)
    assert [case.partition("::test_")[2] for case in selected(*words, cwd=tmp_path)] == names.split()


@pytest.mark.long
@pytest.mark.parametrize(("tier", "cases"), [("gate", "a-0 b-1"), ("simulators", "a-1 b-0 c-0 c-1")])
def test_the_gate_and_the_simulators_divide_a_long_matrix(tmp_path, tier, cases):
    (tmp_path / "test_it.py").write_text(MATRIX)
    assert selected("--tier", tier, cwd=tmp_path) == [f"test_it.py::test_it[{case}]" for case in cases.split()]


def test_a_test_of_timing_cannot_be_in_the_gate(tmp_path):
    (tmp_path / "test_it.py").write_text(KINDS.replace("@mark.timing", "@mark.timing\n@mark.smoke"))
    assert run_pytest("--tier", "gate", cwd=tmp_path).returncode == pytest.ExitCode.USAGE_ERROR


def test_the_places_of_the_quick_tests_exist():
    assert [place for place in QUICK if not (ROOT / place).exists()] == []


@pytest.mark.live
def test_only_a_live_test_may_start_a_daemon(tmp_path):
    (tmp_path / "test_it.py").write_text(DAEMONS)
    output = run_pytest("-rE", cwd=tmp_path).stdout
    assert re.findall(r"(?m)^ERROR test_it.py::test_(\w+)", output) == ["direct", "script", "fixture"]
    assert output.count("this test has started a daemon") >= 3
