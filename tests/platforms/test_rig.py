"""The rig is sealed, and leaves nothing behind however a test ends."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT
from tests.platforms.keeper import KERNEL_SETTINGS
from tests.platforms.rig import PATIENCE_S, missing, sealed_rig
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(900)]

#: It reports its rig when a container and a nested sandbox run there, and fails when its standard input closes.
DOOMED_TEST = """
import contextlib, json, os, pathlib, sys
from tests.platforms.docker import docker_engine
from tests.platforms.images import PAUSE
from tests.platforms.rig import Sandbox

def test_it(tmp_path):
    with docker_engine(tmp_path) as rig, contextlib.closing(Sandbox("machine", tmp_path, rig)) as machine:
        machine.start("sleeper", "sleep infinity")
        rig.run(f"docker load -i {os.environ['IMAGES']}; docker pause $(docker run --detach {PAUSE})")
        print(json.dumps({"folder": str(tmp_path), "groups": list(map(str, rig.groups))}), flush=True)
        assert sys.stdin.read()
"""


def state_of_machine():
    """Return what an engine or a kubelet would change."""
    settings = {name: Path("/proc/sys", name).read_text() for name in (*KERNEL_SETTINGS, "net/ipv4/ip_forward")}
    paths = "/etc/docker", "/var/lib/docker", "/run/docker", "/sys/fs/cgroup/pids/docker", "/sys/class/net/docker0"
    return settings | {path: os.path.exists(path) for path in paths}


def test_no_route_leads_out_and_the_machine_is_read_only(tmp_path):
    if why := missing():
        pytest.skip(why)
    with sealed_rig(tmp_path) as rig:
        assert {each["ifname"] for each in json.loads(rig.run("ip -json link"))} == {"lo", "lan"}
        assert [each["dst"] for each in json.loads(rig.run("ip -json route"))] == [rig.subnet(0)]
        assert "default" not in rig.run("ip -6 route")
        paths = "/ /usr /var/lib /sys/kernel /proc/sys/vm/swappiness /proc/sys/net/ipv4/ip_forward"
        writable = rig.run(f"for path in {paths}; do [ ! -w $path ] || echo $path; done")
        assert writable.split() == ["/proc/sys/net/ipv4/ip_forward"]  # it belongs to the network namespace
        assert not rig.run("find /run -type s")


@pytest.mark.parametrize("end", ["failure", "SIGKILL"])
def test_nothing_is_left_behind(images, tmp_path, end):
    (tmp_path / "test_it.py").write_text(DOOMED_TEST)
    command = [sys.executable, "-m", "pytest", "-qs", f"--basetemp={tmp_path}/base", tmp_path / "test_it.py"]
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "process_group": 0}
    before = state_of_machine()
    with subprocess.Popen(command, cwd=ROOT, env=os.environ | {"IMAGES": str(images.archive)}, **options) as test:
        rig = json.loads(test.stdout.readline())
        groups = list(map(Path, rig["groups"]))
        assert groups
        assert all((group / "machine").exists() for group in groups)
        assert state_of_machine() == before
        if end == "SIGKILL":
            os.killpg(test.pid, signal.SIGKILL)
        test.communicate()
    assert test.returncode == {"failure": 1, "SIGKILL": -signal.SIGKILL}[end]
    # The kernel removes no control group that has a process.
    until(lambda: not any(map(Path.exists, groups)), "the removal of the control groups", PATIENCE_S)
    assert os.listdir(rig["folder"]) == []
    assert rig["folder"] not in Path("/proc/mounts").read_text()
    assert state_of_machine() == before
