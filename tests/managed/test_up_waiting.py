"""What programs and the other commands see on a host that is waiting for its cluster."""

import json
import os
import signal
import subprocess
import sys
import tarfile

import pytest

import dlm
import vsync
from tests.managed.seeded import SeededHosts
from tests.waiting import until
from vsync.ipc.restart_note import why_waiting

pytestmark = [pytest.mark.live, pytest.mark.long]

REASON = "only 1 of the 2"


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        hosts.up("a", seeds="a", expect=2)
        hosts.waits("a", REASON)
        yield hosts


def check_config(hosts):
    config = str(hosts.folder / "a/vsyncd.toml")
    command = [sys.executable, "-P", "-m", "vsync.daemon", "--check-config", "--config", config]
    return subprocess.run(command, capture_output=True, text=True, timeout=90)


def test_programs_and_commands_get_the_reason_while_the_daemon_lives(hosts):
    for connect in vsync.connect, dlm.connect:
        with pytest.raises((vsync.NotConnected, dlm.NotConnected), match=REASON):
            connect(hosts.url("a"))
    for command in "status", "nodes":
        done = hosts.attempt("a", command)
        assert done.returncode
        assert REASON in done.stderr + done.stdout
    hosts.kill("a")
    with pytest.raises(vsync.NotConnected, match="is not running"):
        vsync.connect(hosts.url("a"))


def test_check_gives_the_reason_and_a_stopped_daemon_gets_a_start(hosts):
    def finding():
        done = hosts.attempt("a", "check", "--json")
        (found,) = json.loads(done.stdout)["findings"]
        assert (done.returncode, found["code"]) == (2, "daemon_waiting")
        return found

    assert REASON in finding()["cause"]
    assert len(finding()["steps"]) == 1
    assert REASON in hosts.attempt("a", "check").stdout.splitlines()[0]
    hosts.kill("a")
    assert REASON not in finding()["cause"]
    assert finding()["steps"][0]["command"].startswith("vsync start")


def test_stop_and_start_do_not_wait_for_the_cluster(hosts):
    assert hosts.ask("a", "stop")["needed"]
    assert hosts.pid("a") is None
    assert hosts.ask("a", "start") == {"node": None, "primary": False, "url": hosts.url("a")}
    until(lambda: REASON in why_waiting(hosts.url("a")), "the first round")
    done = hosts.attempt("a", "start", "--wait", "1s")
    assert (done.returncode, REASON in done.stderr) == (3, True)


def test_a_report_has_the_reason_and_a_good_configuration(hosts):
    hosts("a", "report", "--config", "a/vsyncd.toml", "--output", "report.tar.gz")
    with tarfile.open(hosts.folder / "report.tar.gz") as archive:
        files = {os.path.basename(each.name): archive.extractfile(each).read().decode() for each in archive}
    assert REASON in files["README.txt"]
    assert ": good." in files["config-check.txt"]


def test_the_configuration_is_checked_and_reloaded(hosts):
    config, pid = hosts.folder / "a/vsyncd.toml", hosts.pid("a")
    assert check_config(hosts).returncode == 0
    config.write_text(config.read_text().replace("[daemon]\n", '[daemon]\nlog_level = "debug"\n'))
    os.kill(pid, signal.SIGHUP)
    (line,) = until(lambda: [line for line in hosts.log("a").splitlines() if '"reloaded"' in line], "the reload")
    assert json.loads(line)["log_level"] == "debug"

    config.write_text(config.read_text() + "nonsense\n")
    assert check_config(hosts).returncode == 1
    os.kill(pid, signal.SIGHUP)
    until(lambda: "not_reloaded" in hosts.log("a"), "the refusal")
    assert hosts.pid("a") == pid


@pytest.mark.parametrize("name", ["seeds", "pledge"])
def test_a_corrupt_file_stops_the_start_and_its_remedy_works(hosts, name):
    hosts.stop("a")
    path = hosts.folder / "a/state" / name
    path.write_bytes(path.read_bytes()[:-1])
    assert check_config(hosts).returncode == 1
    assert str(path) in hosts.refusal("a", "start")
    if name == "pledge":
        path.unlink()
    hosts.up("a", seeds="a", expect=2)
    hosts.waits("a", "has been a node" if name == "pledge" else REASON)


def test_a_failed_join_leaves_the_host_waiting_and_a_good_one_gets_the_usual_port(hosts):
    hosts.init("b", "--force")
    invitation = hosts.invite("b")
    hosts.stop("b")
    assert hosts.attempt("a", "join", invitation, "--wait", "0").returncode == 1
    assert hosts.pid("a")
    hosts.start("b")
    assert hosts.ask("a", "join", invitation)["node"]["address"] == f"{hosts.address('a')}:7410"
    hosts.together("ab")


@pytest.mark.parametrize("then", ["up", "init"])
def test_a_host_that_has_only_waited_is_not_a_former_member(hosts, then):
    hosts.up("a", "--transport", "udp", seeds="a", expect=2)  # this renames the first configuration
    assert hosts.ask("a", "leave", "--yes") == {"outcome": "gave_up"}
    assert hosts.pid("a") is None
    if then == "up":
        hosts.found(names="a", expect=1)
    else:
        hosts.init("a")
    hosts.settled("a")


def test_a_former_member_stays_one_until_the_operator_follows_the_printed_steps(hosts):
    hosts.found(names="a", expect=1)
    hosts.wipe("a", keep_config=True)
    for _ in range(2):
        hosts.up("a", seeds="a", expect=1)
        hosts.waits("a", "has been a node")
        why = hosts.up("a", seeds="a", expect=1)[1]["why"]
        assert hosts.ask("a", "leave", "--yes") == {"outcome": "cleared"}
    assert "--force" in hosts.refusal("a", "init")
    former = hosts.folder / "a/vsyncd.toml.old"
    assert f"vsync leave --dir {former.parent}" in why
    assert f"delete {former}" in why
    former.unlink()
    hosts.found(names="a", expect=1)
