"""A short money trial, and its control."""

import tempfile

import pytest

from tests.lab.locks.money.run import main

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


def test_guarded_writes_keep_the_sum_although_paused_holders_lose_their_locks(capsys):
    assert main(["--seconds", "1"]) == 0, capsys.readouterr().out


def test_the_sum_changes_without_the_guard(capsys, monkeypatch):
    """It stops at the first violation."""
    with tempfile.TemporaryDirectory() as folder:  # for the logs, which a failure keeps
        monkeypatch.setattr(tempfile, "tempdir", folder)
        assert main(["--seconds", "120", "--control"]) == 1
    assert "the sum has changed" in capsys.readouterr().out
