"""A declared file with relative paths, on real daemons that are started from different directories."""

import json
import subprocess
import sys

import pytest

from tests.managed.hosts import VSYNC
from tests.managed.seeded import SeededHosts

pytestmark = [pytest.mark.live, pytest.mark.long]

DECLARED = '[cluster]\nname = "vsync"\n[daemon]\nstate_dir = "./state"\nsocket = "vsyncd.sock"\nlog_file = "log"\n'


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        (hosts.folder / "a").mkdir()
        (hosts.folder / "a/vsyncd.toml").write_text(DECLARED)
        yield hosts


def vsync(hosts, directory, *words):
    done = subprocess.run(
        [*VSYNC, *words], cwd=directory, env=hosts.env, capture_output=True, text=True, timeout=90
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def up(hosts):
    own = hosts.address("a")
    vsync(hosts, hosts.folder / "a", "up", "--dir", ".", "--seeds", own, "--address", own, "--expect", "1")


def test_up_in_the_directory_and_other_commands_from_elsewhere(hosts):
    up(hosts)
    hosts("a", "stop")
    hosts("a", "start")
    assert hosts.answer("a")["state_dir"] == str(hosts.folder / "a/state")
    assert json.loads(vsync(hosts, "/", "check", "--json", "--dir", str(hosts.folder / "a")))["level"] == "ok"
    hosts("a", "leave", "--yes")
    assert hosts.stored("a") is None


def test_a_daemon_refuses_to_start_while_its_state_is_only_in_the_working_directory(hosts):
    up(hosts)
    hosts("a", "stop")
    (etc := hosts.folder / "etc").mkdir()
    file = (hosts.folder / "a/vsyncd.toml").rename(etc / "vsyncd.toml")
    command = [sys.executable, "-m", "vsync.daemon", "--config", file]
    done = subprocess.run(command, cwd=hosts.folder / "a", capture_output=True, text=True, timeout=90)
    assert (done.returncode, str(hosts.folder / "a/state") in done.stderr) == (1, True)
    assert not (etc / "state").exists()
