"""The variables that change a run: the seed, ``THOROUGH``, and whether a skip fails."""

import re

import pytest

from tests.tiers.project import run_pytest, selected

SKIPS = {
    "call": "def test_it(): pytest.skip('no jq')",
    "mark": "@pytest.mark.skip(reason='no jq')\ndef test_it(): ...",
    "file": "pytest.importorskip('absent', reason='no jq')",
}
MATRIX = """
import pytest
from tests.effort import sample

@pytest.mark.parametrize("case", sample(range(6), one_in=3))
def test_it(case): ...
"""
SWALLOWED = """
import contextlib, signal, time

def test_it():
    with contextlib.suppress(BaseException):
        signal.pause()
    time.sleep(0.2)
"""
LIMITS = """
import signal
import pytest

def test_default(): print("limit", signal.getitimer(signal.ITIMER_REAL)[0])

@pytest.mark.timeout(7200)
def test_marked(): test_default()
"""


@pytest.mark.parametrize(
    ("variables", "cases"), [({}, "03"), ({"TEST_SEED": "5"}, "25"), ({"THOROUGH": "1"}, "012345")]
)
@pytest.mark.long
def test_the_seed_draws_the_sample_of_a_matrix(tmp_path, variables, cases):
    (tmp_path / "test_it.py").write_text(MATRIX)
    assert selected(cwd=tmp_path, **variables) == [f"test_it.py::test_it[{case}]" for case in cases]


@pytest.mark.parametrize(("thorough", "hours"), [("", [1, 2]), ("1", [10, 20])])
@pytest.mark.long
def test_longer_searches_get_longer_timeouts(tmp_path, thorough, hours):
    (tmp_path / "test_it.py").write_text(LIMITS)
    output = run_pytest("-s", "-o", "timeout=3600", cwd=tmp_path, THOROUGH=thorough).stdout
    assert [round(float(seconds) / 3600) for seconds in re.findall(r"limit (\S+)", output)] == hours


@pytest.mark.parametrize("kind", SKIPS)
@pytest.mark.long(except_every=3)
def test_an_unexpected_skip_fails_in_ci_only(tmp_path, kind):
    (tmp_path / "test_it.py").write_text(f"import pytest\n{SKIPS[kind]}\n")
    (tmp_path / "test_other.py").write_text("def test_other(): ...\n")
    assert run_pytest(cwd=tmp_path).returncode == 0
    assert run_pytest(cwd=tmp_path, FAIL_ON_SKIP="1", EXPECTED_SKIPS="IPv6|jq").returncode == 0
    strict = run_pytest("-n", "1", cwd=tmp_path, FAIL_ON_SKIP="1", EXPECTED_SKIPS="IPv6")
    assert strict.returncode
    assert "unexpected skip: no jq" in strict.stdout


def test_a_test_that_swallows_its_timeout_fails(tmp_path):
    (tmp_path / "test_it.py").write_text(SWALLOWED)
    assert "passed only after its timeout" in run_pytest("-o", "timeout=0.2", cwd=tmp_path).stdout
