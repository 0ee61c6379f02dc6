"""What real programs and daemons say about a lost lock."""

import signal
import subprocess
import sys

import pytest

from tests.waiting import until
from vsync.monitoring.health import services

pytestmark = [pytest.mark.live, pytest.mark.long]

HOLDER = """
import sys, dlm
locks = dlm.connect(sys.argv[1], keep=None if sys.argv[2] == "default" else False)
held = locks.acquire("job")
print("holding", flush=True)
command = input()
if command == "close":
    locks.close()
if command == "check":
    held.wait_valid()
"""


def holder(site, keep="default"):
    url = f"vsync://127.0.0.1:{site.ports['a']}?key={site.key}"
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    process = site.stack.enter_context(
        subprocess.Popen([sys.executable, "-c", HOLDER, url, keep], text=True, **pipes)
    )
    site.stack.callback(process.kill)
    assert process.stdout.readline() == "holding\n"
    return process


def lost(site):
    return sum(site.cluster.status(name)["services"]["dlm"]["lost"] for name in site.cluster.running)


def check(site, node):
    return " ".join(finding.cause for finding in services.check(site.cluster.status(node)))


@pytest.mark.parametrize("command", ["exit", "close"])
def test_a_program_that_ends_has_lost_nothing(site, command):
    before, process = lost(site), holder(site)
    until(lambda: site.cluster.status("a")["services"]["dlm"]["kept"])
    assert process.communicate(f"{command}\n", 30) == ("", "")
    with site.local("c").lock("job", timeout=90):
        assert lost(site) == before


@pytest.mark.parametrize("keep", ["default", "never"])
def test_both_sides_say_that_a_stopped_program_has_stalled(site, keep):
    before, process = lost(site), holder(site, keep)
    process.send_signal(signal.SIGSTOP)
    with site.local("c").lock("job", timeout=90):
        process.send_signal(signal.SIGCONT)
        errors = process.communicate("check\n", 30)[1]
    assert errors.count("was lost: this program stalled") == 2, "once in the log, and once in the traceback"
    assert "the daemon exited" not in errors
    assert until(lambda: lost(site) - before) == 1
    assert "the remote program stalled" in check(site, "a")


def test_the_losses_of_a_stop_outlive_the_daemon(site, caplog):
    before = site.cluster.status("a")["services"]["dlm"]["lost"]
    clients = site.local("c"), site.connect(f"vsync://127.0.0.1:{site.ports['c']}?key={site.key}")
    held = [client.acquire(f"job{number}", keep=False) for number, client in enumerate(clients)]
    site.cluster.leave("c")
    until(lambda: "the daemon of c was stopped" in check(site, "a"))
    assert site.cluster.status("a")["services"]["dlm"]["lost"] == before + 2
    until(lambda: all(f"(fence {each.fence}) was lost" in caplog.text for each in held))
