"""``python -m tests.live`` resumes a run, and repeats what a change can have affected."""

import os
import subprocess
import sys

import pytest

from tests.effort import ROOT
from tests.tiers.fingerprint import Fingerprints
from tests.tiers.live_run import phases

CASES = """
import os, pathlib, signal, pytest
from tests.rig import VALUE

def note(name):
    with open(os.environ["NOTES"], "a") as notes:
        print(name, file=notes)

@pytest.mark.live
def test_calm(): note("calm")

@pytest.mark.timing
def test_timing():
    note("timing")
    assert not os.environ.get("FAIL")
    if os.environ.get("EDIT"):
        pathlib.Path("tests/rig.py").write_text("VALUE = 2")

@pytest.mark.alone
def test_alone():
    if os.environ.get("CRASH"):
        os.kill(os.getpid(), signal.SIGKILL)
    note("alone")

def test_of_the_gate(): note("gate")
"""
FILES = {
    "vsync/__init__.py": '__version__ = "2.0.0.dev0"\nOLDEST = "1.0.0"\n',
    "configs/compose.yaml": "image: vsync:2.0.0.dev0\n",
    "pages/used.md": "",
    "pages/other.md": "",
    "tests/conftest.py": "from tests.tiers.kinds import *\n"
    "def pytest_addoption(parser): parser.addoption('--tier'); parser.addoption('--fork', action='store_true')\n",
    "tests/rig.py": '"""See pages/other.md."""\nVALUE = ["pages/used.md", "-m tests.lab.program", "samples"]\n'
    'NESTED = ["tests/nested", "tests/single/test_one.py::test_case", "area", "tests/"]\n',
    "tests/nested/test_inner.py": "",
    "tests/single/test_one.py": "",
    "tests/samples/stored": "",
    "tests/lab/program/__main__.py": "",
    "tests/lab/unused.py": "",
    "tests/area/test_it.py": CASES,
    "tests/area/test_other.py": "",
}


@pytest.fixture
def project(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def fingerprint(project):
    return Fingerprints(project).of("tests/area/test_it.py")


@pytest.mark.parametrize("name", FILES)
def test_only_the_product_the_rigs_and_the_file_count(project, name):
    before = fingerprint(project)
    (project / name).write_text(FILES[name] + "\n# more\n")
    is_unrelated = name in ("pages/other.md", "tests/lab/unused.py", "tests/area/test_other.py")
    assert (fingerprint(project) == before) == is_unrelated


@pytest.mark.parametrize(("old", "new", "is_same"), [("2.0.0.dev0", "2.0.0", True), ("1.0.0", "2.0.0", False)])
def test_only_the_own_version_does_not_count(project, old, new, is_same):
    before = fingerprint(project)
    for name, text in FILES.items():
        (project / name).write_text(text.replace(old, new))
    assert (fingerprint(project) == before) == is_same


@pytest.mark.parametrize(("cpus", "most"), [(1, 1), (2, 1), (3, 1), (4, 2), (16, 8)])
def test_one_test_of_timing_runs_for_every_two_cpus(cpus, most):
    (options,) = (options for phase in phases(cpus) for marks, options in phase if marks.startswith("timing"))
    assert max(1, int(options[options.index("-n") + 1])) == most
    assert phases(cpus)[-1] == [("alone", [])]


@pytest.fixture
def live(project):
    """Run the command in the project. Return its exit code, the cases that have run, and its output."""
    (project / "pytest.ini").write_text("[pytest]\nmarkers =\n live\n timing\n alone\n")

    def live(*words, **variables):
        notes = project / "notes"
        notes.write_text("")
        script = "import pathlib, sys, tests.tiers.live_run as run; sys.exit(run.main(root=pathlib.Path.cwd()))"
        environment = os.environ | {"PYTHONPATH": str(ROOT), "NOTES": str(notes)} | variables
        command = [sys.executable, "-P", "-c", script, *words]
        done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
        return done.returncode, sorted(notes.read_text().split()), done.stdout + done.stderr

    return live


@pytest.mark.long
def test_a_run_resumes_and_says_what_has_not_passed(live):
    assert live("--status")[:2] == (1, [])
    code, ran, output = live(FAIL="1", CRASH="1")
    assert (code, ran) == (1, ["calm", "timing"])
    assert "live: 1 passed, 1 failed, 1 not run" in output
    code, ran, output = live("area")
    assert (code, ran) == (0, ["alone", "timing"])
    assert "PASSED AFTER A FAILURE" in output
    assert live()[:2] == (0, [])
    assert live("aera")[0] == 2


@pytest.mark.long
def test_a_result_does_not_count_if_its_source_has_changed_meanwhile(live, project):
    assert live(EDIT="1")[0] == 1
    (project / "tests/rig.py").write_text(FILES["tests/rig.py"])
    assert "timing" in live()[1]


SHARING = """
import os, pytest

@pytest.fixture(scope="module")
def shared():
    users = []
    yield users
    assert "harmful" not in users

@pytest.mark.live
@pytest.mark.parametrize("name", ["harmful", "last"])
def test_uses(shared, name): shared.append(name)

@pytest.mark.live
def test_apart(): ...
"""


@pytest.mark.long
def test_a_failed_teardown_fails_all_cases_that_have_shared_the_fixture(live, project):
    (project / "tests/area/test_other.py").write_text(SHARING)
    for _ in range(2):
        code, _, output = live("area/test_other.py")
        assert code == 1
        assert "FAILED tests/area/test_other.py::test_uses[harmful]" in output


@pytest.mark.long
def test_a_skipped_case_counts_only_while_its_skip_is_expected(live, project):
    (project / "tests/area/test_other.py").write_text(
        "import pytest\n@pytest.mark.live\ndef test_skips(): pytest.skip('no IPv6')\n"
    )
    assert live("area/test_other.py", EXPECTED_SKIPS="IPv6")[0] == 0
    assert live("area/test_other.py", "--status", EXPECTED_SKIPS="")[0] == 1
