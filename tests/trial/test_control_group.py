"""The trial's control groups limit their members, and exist only as long as the trial."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.machines.rig import ROOT
from tests.trial import control_group as module
from tests.trial.control_group import control_group, cpu_limit
from tests.waiting import until

KILLED = """
import os, signal
from tests.trial.control_group import control_group
with control_group() as members:
    print(members.parent, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def controller():
    try:
        with control_group():
            pass
    except OSError as error:
        pytest.skip(f"no control group can be made here: {error}")


@pytest.mark.live
def test_the_group_limits_its_members_to_one_cpu_and_is_removed(controller):
    with control_group() as members:
        group = members.parent
        assert group.name in subprocess.check_output(
            f"echo 0 > {members}; cat /proc/self/cgroup", shell=True, text=True
        )
        assert (group / "cpu.cfs_quota_us").read_text() == (group / "cpu.cfs_period_us").read_text()
    assert not group.exists()


@pytest.mark.live
def test_a_running_process_is_limited_only_during_the_block(controller):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        groups = Path(f"/proc/{process.pid}/cgroup")
        before = groups.read_text()
        with cpu_limit(process.pid, 0.25):
            (line,) = set(groups.read_text().splitlines()) - set(before.splitlines())
            group = module.CONTROLLER / line.partition(":/")[2]
            quota, period = (int((group / f"cpu.cfs_{name}_us").read_text()) for name in ("quota", "period"))
            assert 4 * quota == period
        assert groups.read_text() == before
    assert not group.exists()


@pytest.mark.live
def test_a_killed_trial_leaves_no_group(controller):
    done = subprocess.run([sys.executable, "-c", KILLED], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    group = module.CONTROLLER / done.stdout.strip()
    assert group.name.startswith("vsync-trial-")
    until(lambda: not group.exists(), "the removal of the group")


def test_a_missing_controller_is_an_error(monkeypatch, tmp_path):
    monkeypatch.setattr(module, "CONTROLLER", tmp_path / "missing")
    with pytest.raises(OSError, match=r"missing|not mounted"), control_group():
        pass
