"""Runs pytest with our plugins, in this repository or on a few files that a test has written."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.effort import ROOT


def run_pytest(*words, cwd=ROOT, python=sys.executable, **variables):
    ours = {"THOROUGH": "", "FAIL_ON_SKIP": "", "EXPECTED_SKIPS": "", "TEST_SEED": "", "PYTHONPATH": str(ROOT)}
    plugins = [] if cwd == ROOT else ["-p", "tests.conftest"]
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", *plugins, *words]
    return subprocess.run(command, cwd=cwd, env=os.environ | ours | variables, capture_output=True, text=True)


def passes(*words, **options):
    """Run some of this repository's tests in other surroundings. All must pass, and none may be skipped."""
    done = run_pytest(
        *words, **{"FAIL_ON_SKIP": "1", "EXPECTED_SKIPS": os.environ.get("EXPECTED_SKIPS", "")} | options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def installed(name):
    """Return a path in this virtual environment that ``.ci/run live`` installs."""
    path = Path(sys.prefix, name)
    return path if path.exists() else pytest.skip(f"{path} does not exist; '.ci/run live' installs it")


def selected(*words, **more):
    done = run_pytest("--collect-only", *words, **more)
    assert done.returncode in (0, 5), done.stdout + done.stderr
    return re.findall(r"(?m)^\S+\.py::.*", done.stdout)
