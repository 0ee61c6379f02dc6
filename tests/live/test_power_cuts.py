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


def test_no_write_to_a_dictionary_is_lost_in_crashes_of_all_nodes_and_programs(capsys):
    assert main(["--states", "--crashes", "3"]) == 0, capsys.readouterr().out


def test_the_storm_of_states_fails_if_one_disk_suffices(capsys, monkeypatch):
    with tempfile.TemporaryDirectory() as folder:
        monkeypatch.setattr(tempfile, "tempdir", folder)
        assert main(["--states", "--crashes", "150", "--control"]) == 1
    assert re.search("bad: .*(taken back|are lost|StateLost|NotMember)", capsys.readouterr().out)
