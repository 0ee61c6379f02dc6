"""The hosted workflow."""

import subprocess

import pytest

from tests.effort import ROOT
from tests.tiers.project import installed


@pytest.mark.live
def test_actionlint_accepts_it():
    command = [installed("actionlint/bin/actionlint"), ROOT / ".github/workflows/ci.yml"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
