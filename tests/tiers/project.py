"""Runs pytest with our plugins, in this repository or on a few files that a test has written."""

import os
import re
import subprocess
import sys

from tests.effort import ROOT


def run_pytest(*words, cwd=ROOT, **variables):
    ours = {"THOROUGH": "", "FAIL_ON_SKIP": "", "EXPECTED_SKIPS": "", "TEST_SEED": "", "PYTHONPATH": str(ROOT)}
    plugins = [] if cwd == ROOT else ["-p", "tests.conftest"]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *plugins, *words]
    return subprocess.run(command, cwd=cwd, env=os.environ | ours | variables, capture_output=True, text=True)


def selected(*words, **more):
    done = run_pytest("--collect-only", *words, **more)
    assert done.returncode in (0, 5), done.stdout + done.stderr
    return re.findall(r"(?m)^\S+\.py::.*", done.stdout)
