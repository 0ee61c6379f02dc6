"""A short storm of crashes of all nodes, and its control."""

import re
import tempfile

import pytest

from tests.lab.locks.power_cuts.run import main

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


def test_no_number_and_no_job_repeats_after_crashes_of_all_nodes(capsys):
    assert main(["--crashes", "3"]) == 0, capsys.readouterr().out


def test_the_storm_fails_if_one_disk_suffices(capsys, monkeypatch):
    """It stops at the first violation."""
    with tempfile.TemporaryDirectory() as folder:  # for the logs, which a failure keeps
        monkeypatch.setattr(tempfile, "tempdir", folder)
        assert main(["--crashes", "80", "--control"]) == 1
    assert re.search("twice|addition is lost", capsys.readouterr().out)
