"""What ``vsync up`` stores for the daemon. No daemon starts."""

import secrets
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from vsync.cli.commands import cli
from vsync.keystore.wishes import Wishes

SECRET = secrets.token_hex(32)


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory() as path:  # short enough for a socket
        yield Path(path)


@pytest.fixture
def up(folder, monkeypatch):
    """Return a function that runs the command until it would become the daemon."""
    monkeypatch.setattr("vsync.setup.up.become_daemon", lambda place: exit(0))

    def run(*options, **variables):
        words = ["up", "--foreground", "--dir", str(folder), *options]
        return CliRunner().invoke(cli, words, env={"VSYNC_SECRET": SECRET, "VSYNC_SEEDS": "a", **variables})

    return run


def test_options_come_from_variables_as_env_files_deliver_them(up, folder):
    variables = {"SEEDS": '["a", "b"]', "EXPECT": '"3"', "VOTERS": "5\r", "REMOVE_AFTER": "'10m'", "NAME": '"n"'}
    variables |= {"LEAVE_ON_STOP": '"false"', "TIMERS": "calm\r", "ADDRESS": "", "TRANSPORT": "udp"}
    done = up("--expect", "2", **{f"VSYNC_{name}": value for name, value in variables.items()})
    assert done.exit_code == 0, done.output
    stored = Wishes.read(folder / "state")
    assert stored == Wishes(("a:7410", "b:7410"), stored.secret, 2, 600_000, False, "n", (), 5)
    assert up(VSYNC_LEAVE_ON_STOP="true").exit_code == 0
    assert Wishes.read(folder / "state").leave_on_stop
