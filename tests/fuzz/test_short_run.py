"""A hundredth of a full run, with a fresh seed."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.effort import FRESH_SEED

ROOT = Path(__file__).parents[2]
pytestmark = [pytest.mark.long, pytest.mark.skipif(not find_spec("atheris"), reason="needs the extra 'fuzz'")]

#: A target with two bugs. Only guided search finds the second one.
PLANTED = """
import pathlib, sys
from tests.fuzz import runner
from tests.fuzz.target import Target

class Planted(Target):
    seeds, msgpack_at = [b"abcd"], None

    def take(self, data):
        assert len(data) != 3
        if data[:1] == b"x" and data[1:2] == b"y" and data[2:3] == b"z":
            raise KeyError
        return True

runner.GUIDES = "__main__"
runner.instrument()
sys.exit(not runner.fuzz("planted", Planted, 300_000, 1, pathlib.Path(sys.argv[1])))
"""


def python(*args):
    return subprocess.run([sys.executable, *args], cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.timeout(900)  # it needs a minute of a CPU that it may share
def test_nothing_is_found(tmp_path):
    done = python(
        "-m", "tests.sim", "fuzz", "--seed", str(1 + FRESH_SEED), "--share", "0.01", "--findings", tmp_path
    )
    assert done.returncode == 0, done.stdout + done.stderr
    inputs = {}
    for name, _, count, taken, *_ in map(str.split, done.stdout.splitlines()[1:]):
        inputs[name] = int(count)
        assert 0 < int(taken) < int(count), f"{name} takes all or nothing"
    assert inputs.pop("engine") >= 10**4
    assert sum(inputs.values()) >= 10**5


def test_the_run_goes_on_after_a_finding(tmp_path):
    (program := tmp_path / "planted.py").write_text(PLANTED)
    done = python("-c", f"import runpy; runpy.run_path({str(program)!r}, run_name='__main__')", tmp_path)
    assert done.returncode == 1
    assert done.stdout.count("FOUND") == len(list(tmp_path.glob("planted-*"))) == 2, done.stdout + done.stderr
