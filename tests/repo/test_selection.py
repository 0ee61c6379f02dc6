"""What a green run of CI means: which tests are selected, and that none is skipped unnoticed."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.effort import ROOT, hash_of_source
from tests.simulated import EXCEPTIONS, PATHS

MATRICES = """
import pytest; pytestmark = [pytest.mark.long, pytest.mark.rotating(50)]

@pytest.mark.parametrize("case", range(20))
def test_large(case): ...

@pytest.mark.parametrize("case", range(2))
def test_small(case): ...

def test_single(): ...
"""
WAITING_AND_SPINNING = """
import pytest, time; pytestmark = pytest.mark.simulated

def test_waits(): time.sleep(1)

def test_spins():
    while True: ...
"""
SKIPS = {
    "call": "def test_it(): pytest.skip('no jq')",
    "mark": "@pytest.mark.skip(reason='no jq')\ndef test_it(): ...",
    "file": "pytest.importorskip('absent', reason='no jq')",
}


def run_pytest(*words, cwd=ROOT, **variables):
    ours = {"THOROUGH": "", "FAIL_ON_SKIP": "", "EXPECTED_SKIPS": "", "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *words]
    return subprocess.run(command, cwd=cwd, env=os.environ | ours | variables, capture_output=True, text=True)


def selected(*words, **more):
    done = run_pytest("--collect-only", *words, **more)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"(?m)^\S+\.py::.*", done.stdout)


@pytest.fixture
def project(tmp_path):
    shutil.copy(ROOT / "tests/conftest.py", tmp_path)
    return tmp_path


def test_only_the_source_decides_the_seed(tmp_path):
    files = "README.md", "docs/locks.md", "docs/tools/conf.py", "tests/test_it.py", "vsync/a.py", "dlm/b/c.py"
    hashes = [hash_of_source.__wrapped__(tmp_path)]
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("text")
        hashes.append(hash_of_source.__wrapped__(tmp_path))
    assert [name for at, name in enumerate(files) if hashes[at] != hashes[at + 1]] == ["vsync/a.py", "dlm/b/c.py"]


@pytest.mark.parametrize(("seed", "case"), [("0", 0), ("3", 17)])
def test_only_large_matrices_are_sampled_and_the_variable_chooses_the_sample(project, seed, case):
    (project / "test_it.py").write_text(MATRICES)
    names = [each.partition("::")[2] for each in selected("--rotate", cwd=project, TEST_SEED=seed)]
    assert names == [f"test_large[{case}]", "test_small[0]", "test_small[1]", "test_single"]


@pytest.mark.long
@pytest.mark.parametrize("kind", SKIPS)
def test_an_unexpected_skip_fails_in_ci_only(project, kind):
    (project / "test_it.py").write_text(f"import pytest\n{SKIPS[kind]}\n")
    (project / "test_other.py").write_text("def test_other(): ...\n")
    assert run_pytest(cwd=project).returncode == 0
    assert run_pytest(cwd=project, FAIL_ON_SKIP="1", EXPECTED_SKIPS="IPv6|jq").returncode == 0
    strict = run_pytest("-n", "1", cwd=project, FAIL_ON_SKIP="1", EXPECTED_SKIPS="IPv6")
    assert strict.returncode
    assert "unexpected skip: no jq" in strict.stdout


def test_no_simulated_test_depends_on_real_time():
    files = {str(path.relative_to(ROOT)): path for path in ROOT.glob("tests/**/test_*.py")}
    listed = {name: path.read_text() for name, path in files.items() if name.startswith(PATHS)}
    uses_real_time = re.compile(r"hunt_for|import (time|subprocess)\b|tests\.waiting|vsync\.Node\(")
    excepted = {each.partition("::")[0] for each in EXCEPTIONS}
    assert {name for name, text in listed.items() if uses_real_time.search(text)} == excepted


@pytest.mark.long
def test_the_timeout_of_a_simulated_test_counts_cpu_time(project):
    (project / "test_it.py").write_text(WAITING_AND_SPINNING)
    output = run_pytest("-m", "simulated", "--timeout", "0.5", cwd=project).stdout
    assert "test_spins - Failed: timeout" in output
    assert "1 failed, 1 passed" in output


@pytest.mark.long
def test_ci_runs_every_test_function_except_benchmarks():
    def functions(*words):
        return {each.partition("[")[0] for each in selected(*words)}

    assert "-m quick" in (ROOT / "README.md").read_text()
    in_ci = functions("-m", "quick")
    for marks in re.findall(r"-m '([^']+)' --rotate", (ROOT / ".ci/run").read_text()):
        in_ci |= functions("-m", marks, "--rotate")
    left_out = {each.partition("::")[0] for each in functions() - in_ci}
    assert left_out == {"tests/live/test_benches.py", "tests/live/test_scale.py"}
