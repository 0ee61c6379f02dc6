"""The installed unit under a real systemd, in a container."""

import json
import sys
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT, needs
from tests.operating.container import AS_NOBODY, booted
from tests.operating.units import DROP_INS, SOURCE, unit
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live]

CONFIG = """
cluster = { name = "test", key = "cluster.key" }
nodes = [
  { id = 1, name = "alpha", address = "127.0.0.1:7410" },
  { id = 2, name = "beta", address = "127.0.0.1:7420", votes = 0 },
]
timing.keep_ms = 0  # the first grant would wait for it
dlm.fencing.beta = { agent = "/etc/agent", options = { password = "correct horse" } }
"""
#: What real agents need: a terminal for ssh, its known hosts, the network.
AGENT = f"""#!{sys.executable}
import os, socket, sys, tempfile
assert "correct horse" in sys.stdin.read() and "NOTIFY_SOCKET" not in os.environ
os.openpty(), tempfile.TemporaryFile(), socket.if_nameindex(), socket.socket().listen()
print("user" if os.getuid() else "root", *(path for path in ("/run", "/var/lib/vsync") if os.access(path, os.W_OK)))
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with booted(tmp_path_factory.mktemp("host"), "alpha.example.org") as host:
        assert "vsync init" in host(f"{Path(sys.executable).parent}/vsync install")
        host.write(f"{DROP_INS}/test.conf", SOURCE)
        host.write("/etc/vsync/vsyncd.toml", CONFIG)
        host.write("/etc/agent", AGENT)
        host("chmod 755 /etc/agent; vsync keygen -o /etc/vsync/cluster.key; systemd-tmpfiles --create vsync.conf")
        host("vsyncd --check-config --user vsync; systemctl enable --now vsyncd")
        until(lambda: host.attempt("vsync bootstrap").returncode == 0, "the first view")
        yield host


def test_clients_and_agents_work_under_the_hardening(host):
    status = host(f"cat /proc/{unit(host, 'MainPID')}/status")
    assert "Seccomp:\t2" in status
    assert "CapBnd:\t0000000000000000" in status
    assert host(f"{AS_NOBODY} dlm run --wait 60 --on-lost ignore job -- echo held") == "held"
    assert host("dlm fence-check beta").endswith("user /var/lib/vsync")


def test_check_finds_the_files_of_a_stopped_service_and_its_remedy_starts_it(host):
    host("systemctl stop vsyncd")
    (found,) = json.loads(host.attempt("vsync check --json -t 60").stdout)["findings"]
    assert (found["code"], found["remedy"]) == ("stopped", "on alpha: systemctl start vsyncd")
    host(f"{found['steps'][0]['command']} && vsync status --wait 60")


def test_check_warns_of_a_service_that_will_not_start_at_boot(host):
    def disabled():
        found = json.loads(host.attempt("vsync check --json -t 60").stdout)["findings"]
        return [row for row in found if row["code"] == "service_disabled"]

    host("systemctl disable vsyncd")
    (found,) = disabled()
    host(found["steps"][0]["command"])
    assert (disabled(), host("systemctl is-enabled vsyncd")) == ([], "enabled")


def test_a_reload_fails_with_a_wrong_file_and_the_daemon_stays(host):
    pid = unit(host, "MainPID")
    host.write("/etc/vsync/vsyncd.toml", CONFIG + "wrong = 1")
    assert host.attempt("systemctl reload vsyncd").returncode
    host.write("/etc/vsync/vsyncd.toml", CONFIG)
    host("systemctl reload vsyncd")
    until(lambda: '"reloaded"' in host("journalctl -u vsyncd"), "the reload")
    assert unit(host, "MainPID") == pid


def test_the_signal_of_the_watchdog_leaves_a_traceback_and_a_new_daemon(host):
    host("systemctl kill --signal=ABRT vsyncd")
    until(lambda: (unit(host, "NRestarts"), unit(host, "SubState")) == ("1", "running"), "the restart")
    until(lambda: "loop.py" in host("journalctl -u vsyncd"), "the traceback")
    report = host("cd /tmp; tar xOf $(vsync report)")
    assert "NRestarts=1" in report
    assert "loop.py" in report
    assert "correct horse" not in report


def test_an_upgrade_restarts_the_exporter_and_no_node(host):
    def pids():
        return host("systemctl show --value -p MainPID vsync-metrics"), unit(host, "MainPID")

    host.write("/etc/systemd/system/vsync-metrics.service", "[Service]\nExecStart=/bin/sleep infinity")
    upgrade = f"{Path(sys.executable).parent}/vsync install"
    host(upgrade)
    assert pids()[0] == "0"
    host("systemctl start vsync-metrics")
    exporter, node = pids()
    host(upgrade)
    assert pids()[0] not in (exporter, "0")
    assert pids()[1] == node


def test_the_debian_package_asks_for_that_only_at_an_upgrade(host):
    """A stand-in shows the request: the real program obeys this machine's policy-rc.d."""
    host.write("/var/mock/deb-systemd-invoke", '#!/bin/sh\necho "$@"')
    postinst = f"chmod 755 /var/mock/*; PATH=/var/mock:$PATH sh {ROOT}/configs/debian/postinst configure"
    assert host(postinst) == ""
    assert host(f"{postinst} 0.6.0") == "try-restart vsync-metrics.service"


def test_logrotate(host):
    needs(programs=["logrotate"])
    host.write("/etc/vsync/vsyncd.toml", CONFIG + 'daemon.log_file = "/var/log/vsync/vsyncd.log"')
    host("systemctl restart vsyncd")
    until(lambda: "ready" in host("cat /var/log/vsync/vsyncd.log"), "the log")
    host("logrotate --force --state /run/rotated /etc/logrotate.d/vsync; grep ready /var/log/vsync/vsyncd.log.1")
    until(lambda: "reloaded" in host.attempt("cat /var/log/vsync/vsyncd.log").stdout, "the new log")


def test_agents_that_need_root_and_the_way_back(host):
    check = "systemctl daemon-reload; systemctl restart vsyncd; dlm fence-check beta"
    assert host(f"cp /usr/local/share/vsync/root-agents.conf {DROP_INS}; {check}").endswith(
        "root /run /var/lib/vsync"
    )
    assert host(f"rm {DROP_INS}/root-agents.conf; {check}").endswith("user /var/lib/vsync")
    host("systemctl stop vsyncd; test -d /run/vsync")
    assert unit(host, "Result") == "success"


def test_the_service_starts_from_an_environment_below_tmp_and_moves(tmp_path):
    with booted(tmp_path, "beta") as host:
        host(f"mkdir -p /tmp/trial/bin; cp {Path(sys.executable).parent}/vsync* /tmp/trial/bin")
        host.write(f"{DROP_INS}/test.conf", SOURCE)
        vsync = f"PYTHONPATH={ROOT} /tmp/trial/bin/vsync"
        assert "may delete /tmp/trial" in host(f"{vsync} install 2>&1")
        host(f"{vsync} init --force")
        assert "127.0.0.1:7500" in host(f"{vsync} move --address 127.0.0.1:7500 --wait 60 && {vsync} nodes")
