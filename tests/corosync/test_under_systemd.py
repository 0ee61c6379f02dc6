"""The hardened unit beside a real corosync, set up as ``docs/corosync.md`` says, in a container."""

import re
import sys
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT, needs
from tests.operating.container import AS_NOBODY, booted
from tests.operating.units import DROP_INS, SOURCE, unit
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timing, pytest.mark.live, pytest.mark.timeout(300)]

CONFIG = """
cluster = { name = "test", key = "cluster.key", engine = "corosync" }
nodes = [{ id = 1, name = "alpha" }]
timing.keep_ms = 0  # the first grant would wait for it
"""
COROSYNC = """
totem {\n version: 2\n cluster_name: test\n transport: udpu\n}
quorum {\n provider: corosync_votequorum\n}
logging {\n to_stderr: yes\n to_syslog: no\n blackbox: off\n}
system {\n sched_rr: no\n move_to_root_cgroup: no\n}
nodelist {\n node {\n nodeid: 1\n name: alpha\n ring0_addr: 127.0.0.1\n }\n}
"""
SERVICE = "[Service]\nExecStart=corosync -f\nStateDirectory=corosync\n"


def test_the_unit_reaches_corosync_and_each_outlives_the_other(tmp_path):
    needs(programs=["corosync"])
    admit = re.search(r"```sh\n(.*?)```", (ROOT / "docs/corosync.md").read_text(), re.DOTALL)[1]
    with booted(tmp_path, "alpha") as host:

        def says(text):
            until(lambda: text in host("journalctl -u vsyncd -o cat | grep 'corosync_.*usable' | tail -1"), text)

        def locks():
            says("corosync_usable")
            assert host(f"{AS_NOBODY} dlm run --wait 60 --on-lost ignore job -- echo held") == "held"

        host(f"{Path(sys.executable).parent}/vsync install; mkdir -p /etc/corosync/uidgid.d; ln -s /run /var")
        host.write(f"{DROP_INS}/test.conf", SOURCE)
        host.write("/etc/vsync/vsyncd.toml", CONFIG)
        host.write("/etc/corosync/corosync.conf", COROSYNC)
        host.write("/etc/systemd/system/corosync.service", SERVICE)
        host("vsync keygen -o /etc/vsync/cluster.key; systemd-tmpfiles --create vsync.conf")
        host("systemctl daemon-reload; systemctl start corosync vsyncd")
        says("does not admit the user")
        until(lambda: host.attempt(admit).returncode == 0, "the reload of corosync")
        locks()
        host("systemctl kill --signal=KILL corosync")
        says("is not running")
        host("systemctl restart corosync")
        locks()
        assert unit(host, "NRestarts") == "0"
        host("systemctl stop vsyncd; corosync-cpgtool")  # RemoveIPC deletes the user's files in /dev/shm
        assert unit(host, "Result") == "success"
