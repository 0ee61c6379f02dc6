"""A mounted socket (docs/deploy.md) and periodic jobs (docs/run.md), in containers of bubblewrap.

A container sees this machine's programs, read-only. Its ``/etc``, ``/run`` and ``/var`` are the test's own, and it
has no network. So cron and systemd see no job of the machine.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.frameworks.pages import PATIENCE_S, ROOT, Page, needs
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live]

ETC = {
    "passwd": "root:x:0:0::/:/bin/sh\n",
    "group": "root:x:0:\ncrontab:x:1:\n",
    "pam.d/cron": "".join(f"{kind} required pam_permit.so\n" for kind in ("auth", "account", "session")),
}


@pytest.fixture
def container(cluster):
    """The command for a container. The daemon's folder has the same path in it; the usual socket leads there."""
    needs(programs=["bwrap"])
    command = ["bwrap", "--unshare-pid", "--unshare-net", "--unshare-ipc", "--unshare-uts", "--die-with-parent"]
    command += ["--proc", "/proc", "--dev", "/dev", "--dir", "/tmp", "--chdir", "/", "--unsetenv", "VSYNC_URL"]
    for path in ("/usr", "/bin", "/sbin", "/lib", "/lib64", sys.base_prefix, sys.prefix, ROOT, cluster.folder):
        command += ["--ro-bind-try", path, path]
    command += ["--symlink", cluster["a"].socket, "/run/vsync/vsyncd.sock"]
    trial = subprocess.run([*command, sys.executable, "-c", ""], capture_output=True, text=True)
    if trial.returncode:
        pytest.skip(f"Python does not run in a container here: {trial.stderr}")
    return command


def test_one_container_is_active_across_its_end_and_a_crash(container, cluster, locks, programs, tmp_path):
    Page("containers").write_files()
    options = ["--as-pid-1", "--cap-drop", "ALL", "--ro-bind", tmp_path / "app", "/app"]

    def start(name):
        return programs.start(*container, *options, "--hostname", name, sys.executable, "/app/scheduler.py")

    def fences(process):
        return [int(fence) for fence in re.findall(r"active (\d+)\n", process.log.read_text())]

    first = start("one")
    until(lambda: fences(first), "the first container")
    second = start("two")
    until(lambda: locks.show("scheduler").waiters, "the second container")
    assert [holder.program for holder in locks.holders("scheduler")] == ["one"]
    assert not fences(second)

    first.kill()
    until(lambda: fences(second), "the takeover")
    cluster.kill("a")  # the lock would survive a graceful restart
    cluster.restart("a")
    until(lambda: len(fences(second)) > 1, "a new session")
    # Another thread logs the loss, and its line can land in the middle of the program's.
    _, between, _ = re.split(r"active \d+\n", second.log.read_text())
    assert "standing by" in between
    assert fences(first)[0] < fences(second)[0] < fences(second)[1]

    (process_one,) = Path(f"/proc/{second.pid}/task/{second.pid}/children").read_text().split()
    os.kill(int(process_one), signal.SIGTERM)
    assert second.wait(PATIENCE_S) == 0


@pytest.fixture
def host(container, tmp_path):
    """The command for a container with the files of the page about cron. All of them share ``/srv``."""
    # cron drops the environment, and the package may be installed from a checkout that the container lacks.
    Page("cron", {"30 2 * * *": f"PYTHONPATH={ROOT}\n@reboot"}).write_files(tmp_path)
    for folder in ("etc/pam.d", "srv/reports"):
        (tmp_path / folder).mkdir(parents=True)
    for name, text in ETC.items():
        (tmp_path / "etc" / name).write_text(text)
    return [
        *container, "--ro-bind", tmp_path / "etc", "/etc", "--bind", tmp_path / "srv", "/srv",
        "--ro-bind", tmp_path / "opt/jobs", "/opt/jobs",
        "--dir", "/var/spool/cron", "--symlink", "/run", "/var/run",
        "--symlink", Path(sys.executable).with_name("dlm"), "/opt/vsync/bin/dlm",
    ]  # fmt: skip


def run_on_two_hosts(command, locks, programs):
    """Both wait for the lock; afterwards there is a report."""
    locks.reset_once("reports/nightly")
    with locks.lock("reports/nightly") as before:
        started = [programs.start(*command) for _ in range(2)]
        until(lambda: len(locks.show("reports/nightly").waiters) == 2, "both jobs")
        assert not os.listdir("srv/reports")
    with locks.lock("reports/nightly", timeout=PATIENCE_S) as after:
        report = min(Path("srv/reports").iterdir())  # at midnight there may be two
        assert before.fence < int(report.read_text().split()[-1]) < after.fence
    return started, report


@pytest.mark.skipif(os.geteuid() != 0, reason="cron runs only as root")
def test_cron_runs_the_job_under_the_lock(host, locks, programs):
    needs(programs=["cron"])
    run_on_two_hosts([*host, "cron", "-f"], locks, programs)


def test_systemd_accepts_the_units(host, programs):
    needs(programs=["systemd-analyze"])
    units = [f"/etc/systemd/system/nightly-report.{kind}" for kind in ("service", "timer")]
    only_these = ["--setenv", "SYSTEMD_UNIT_PATH", "/etc/systemd/system"]
    Path("etc/systemd/system/sysinit.target").write_text("[Unit]\n")
    assert "nightly-report" not in programs.run(*host, *only_these, "systemd-analyze", "verify", "--man=no", *units)


def test_the_command_of_the_service_makes_the_report_once(host, locks, programs):
    unit = Path("etc/systemd/system/nightly-report.service").read_text()
    command = [*host, *shlex.split(re.search(r"ExecStart=(.*)", unit)[1])]
    started, report = run_on_two_hosts(command, locks, programs)
    assert [process.wait(PATIENCE_S) for process in started] == [0, 0]
    made = report.read_text()
    programs.run(*command)
    assert report.read_text() == made


def test_the_python_job_makes_the_report_once(locks, programs):
    locks.reset_once("reports/nightly")
    Page("cron", {"make_report)": "make_report, clock=lambda: 0)"}).write_files()
    assert "made with fencing token" in programs.run(sys.executable, "report.py")
    assert programs.run(sys.executable, "report.py") == ""
