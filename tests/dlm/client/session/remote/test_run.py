"""``dlm run`` without a daemon on its host: the command never goes on while another has its lock."""

import os
import signal
import subprocess
import sys

import pytest

from dlm.cli.run.processes import process
from tests.timers import timers
from tests.waiting import until
from vsync.ipc.remote.key_changes import revoke_key

pytestmark = [pytest.mark.live, pytest.mark.long]

RUN = [sys.executable, "-m", "dlm", "run"]


def started(site, url, *arguments):
    """Return ``dlm run`` and the process id of its command, which ends with its input."""
    command = [*RUN, "-w", "30", "--url", url, *arguments, "--", "sh", "-c", "trap '' TERM; echo $$; exec cat"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    run = site.stack.enter_context(subprocess.Popen(command, start_new_session=True, **pipes))
    site.stack.callback(run.kill)
    return run, int(run.stdout.readline())


def alive(pid):
    return (found := process(pid)) is not None and found.alive


@pytest.mark.parametrize("stop", [signal.SIGSTOP, signal.SIGTSTP], ids=["alone", "with its command"])
def test_the_guard_ends_the_command_of_a_stopped_dlm_run(site, stop):
    run, command = started(site, site.url("a"), stop.name)
    os.kill(run.pid, stop)
    with site.local("b").lock(stop.name, timeout=90):
        until(lambda: not alive(command), seconds=10)
    os.kill(run.pid, signal.SIGCONT)
    assert run.wait(30) == 76
    assert b"is lost" in run.stderr.read()


def test_the_guard_lets_a_command_run_for_longer_than_a_lease(site):
    run, _ = started(site, site.url("a"), "long")
    with pytest.raises(subprocess.TimeoutExpired):
        run.wait(1.5 * timers().lease / 1e6)
    run.stdin.close()
    assert run.wait(30) == 0


def test_the_owner_of_a_revoked_key_is_told_so(site):
    url = site.url("a", key=site.new_key("former"))
    site.wait_for_keys()
    run, _ = started(site, url, "--kill-after", "3", "told")
    revoke_key(site.key_list, "former")
    assert run.wait(60) == 76
    said = run.stderr.read()
    assert b"is revoked" in said
    assert b"daemon_gone" not in said

    def listing(url):
        return subprocess.run([sys.executable, "-m", "dlm", "ls", "--url", url], capture_output=True, text=True)

    refused, without_daemon = listing(url), listing(str(site.cluster.folder / "missing.sock"))
    assert "is revoked" in refused.stderr
    assert "vsync demo" not in refused.stderr
    assert "vsync demo" in without_daemon.stderr
    assert refused.returncode == without_daemon.returncode


def test_a_revocation_is_not_confirmed_while_the_command_runs(site):
    key = site.new_key("job")
    site.wait_for_keys()
    run, _ = started(site, site.url("a", key=key), "--kill-after", "30", "revoked")
    heir = site.local("b")
    site.stack.enter_context(heir.lock("warm", timeout=30))
    revoked = heir._latest_session.clock_us()
    revoke_key(site.key_list, "job")
    with heir.lock("revoked", timeout=90):  # a remote lock is kept, for 30 s with calm timers
        assert heir._latest_session.clock_us() - revoked > 0.3 * timers().lease  # load only makes it longer
    run.stdin.close()
    assert run.wait(30) == 76


def test_no_fork_is_refused_as_no_descriptor_keeps_the_lock(site):
    done = subprocess.run([*RUN, "--url", site.url("a"), "-F", "f", "--", "echo"], capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (125, b"")
    assert b"--no-fork needs a daemon on this host" in done.stderr
