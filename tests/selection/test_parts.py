"""What a green run means: the gate and the groups contain every case, and none is skipped unnoticed."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.effort import ROOT
from tests.selection.groups import GROUPS, group_of
from tests.selection.project import run_pytest, selected

SCRIPT = (ROOT / ".ci/run").read_text()
FILES = [str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")]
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
LIMITS = """
import signal
import pytest

def test_default(): print("limit", signal.getitimer(signal.ITIMER_REAL)[0])

@pytest.mark.timeout(7200)
def test_marked(): test_default()
"""


def listed(variable):
    return re.search(rf"(?m)^{variable}=\((.*)\)", SCRIPT)[1].split()


def test_every_file_has_a_group():
    assert [file for file in FILES if not group_of(file)] == []


def test_every_prefix_of_a_group_has_files():
    prefixes = [f"tests/{prefix}" for text in GROUPS.values() for prefix in text.split()]
    assert [prefix for prefix in prefixes if not any(file.startswith(prefix) for file in FILES)] == []


def test_the_script_the_nightly_workflow_and_the_guide_have_the_same_groups():
    assert listed("PARTS") == list(GROUPS)
    groups = listed("PARTS") + listed("OTHER_GROUPS")
    matrix = re.search(r"fromJSON(.*?)}}", (ROOT / ".github/workflows/ci.yml").read_text(), re.DOTALL)
    assert set(re.findall(r'"(\w+)"', matrix[1])) == {"gate", *groups} - {"platforms"}  # it needs cgroup v1
    guide = (ROOT / "docs/testing.md").read_text()
    assert [group for group in groups if f"\n| `{group}` |" not in guide] == []


def test_the_guide_names_the_groups_for_every_package():
    table = (ROOT / "docs/testing.md").read_text().partition("| A change to |")[2].partition("\n\n")[0]
    named = {
        f"{package}/{name}"
        for package, names in re.findall(r"(vsync|dlm)/\{(.*?)\}", table)
        for name in names.split(", ")
    }
    packages = {
        str(path.parent.relative_to(ROOT)) for top in ("vsync", "dlm") for path in ROOT.glob(f"{top}/*/*.py")
    }
    assert packages == named


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_gate_and_the_groups_contain_every_case():
    """This collects with the selections of the script. ``THOROUGH`` adds the cases that a seed would not draw."""
    phases = re.findall(r'-m "([^"]+)\$more"', SCRIPT)
    (of_gate,) = re.findall(r"run_part gate '(.*)'", SCRIPT)
    assert "-m quick" in (ROOT / "README.md").read_text()
    runs = [(), ("-m", "quick"), *(("--part", "gate", "-m", f"{marks} and {of_gate}") for marks in phases)]
    runs += [("--part", group, "-m", marks) for group in listed("PARTS") for marks in phases]
    with ThreadPoolExecutor(2) as pool:
        everything, *parts = pool.map(lambda words: selected(*words, THOROUGH="1"), runs)
    assert len(everything) > 10_000
    assert set(everything) == set().union(*parts)


@pytest.mark.parametrize(
    ("variables", "cases"), [({}, "03"), ({"TEST_SEED": "5"}, "25"), ({"THOROUGH": "1"}, "012345")]
)
def test_the_seed_draws_the_sample_of_a_matrix(tmp_path, variables, cases):
    (tmp_path / "test_it.py").write_text(MATRIX)
    assert selected(cwd=tmp_path, **variables) == [f"test_it.py::test_it[{case}]" for case in cases]


@pytest.mark.parametrize(("thorough", "hours"), [("", [1, 2]), ("1", [10, 20])])
def test_longer_searches_get_longer_timeouts(tmp_path, thorough, hours):
    (tmp_path / "test_it.py").write_text(LIMITS)
    output = run_pytest("-s", "-o", "timeout=3600", cwd=tmp_path, THOROUGH=thorough).stdout
    assert [round(float(seconds) / 3600) for seconds in re.findall(r"limit (\S+)", output)] == hours


@pytest.mark.long
@pytest.mark.parametrize("kind", SKIPS)
def test_an_unexpected_skip_fails_in_ci_only(tmp_path, kind):
    (tmp_path / "test_it.py").write_text(f"import pytest\n{SKIPS[kind]}\n")
    (tmp_path / "test_other.py").write_text("def test_other(): ...\n")
    assert run_pytest(cwd=tmp_path).returncode == 0
    assert run_pytest(cwd=tmp_path, FAIL_ON_SKIP="1", EXPECTED_SKIPS="IPv6|jq").returncode == 0
    strict = run_pytest("-n", "1", cwd=tmp_path, FAIL_ON_SKIP="1", EXPECTED_SKIPS="IPv6")
    assert strict.returncode
    assert "unexpected skip: no jq" in strict.stdout
