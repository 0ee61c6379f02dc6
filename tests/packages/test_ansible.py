"""The playbook, run by ansible-core against hosts with a real systemd. The tests share one cluster."""

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT
from tests.lab.ring.network_namespaces import missing
from tests.operating.lan import lan
from tests.operating.units import unit
from tests.packages.support import PLAIN, TOOLS, attempt, commands_of, run

pytestmark = [pytest.mark.live, pytest.mark.timeout(600)]

DECLARED = """
[cluster]
name = "shop"
[daemon]
state_dir = "/var/lib/vsync/node"
[timing]
token_ms = 3000
lease_ms = 6000
keep_ms = 31000
"""
OPTIONS = {"delta": "vsync_options=\"['--no-vote']\""}


class Site:
    """The operator's directory, and the hosts in its inventory."""

    def __init__(self, folder, new_host):
        self.folder, self.hosts, self._new_host = folder, {}, new_host
        shutil.copytree(ROOT / "configs/ansible", folder / "configs/ansible")
        (folder / "vsyncd.toml").write_text(DECLARED)
        *setup, self._command = commands_of("deploy.md", "Ansible").splitlines()
        run("sh", "-ec", "\n".join(setup), cwd=folder, env={"PATH": TOOLS})
        (self.secret,) = re.findall(r"[0-9a-f]{64}", (folder / "secret.yml").read_text())

    def add(self, name):
        self.hosts[name] = self._new_host(name)
        rows = [
            f"{name} ansible_host=10.0.0.{number} nsenter_pid={host.pid} {OPTIONS.get(name, '')}\n"
            for number, (name, host) in enumerate(self.hosts.items(), 1)
        ]
        variables = f"[vsync:vars]\nvsync_config={self.folder}/vsyncd.toml\n"
        (self.folder / "inventory.ini").write_text("".join(["[vsync]\n", *rows, variables]))

    def attempt(self, options):
        env = PLAIN | {
            "PATH": TOOLS,
            "HOME": str(self.folder),
            "ANSIBLE_CONNECTION_PLUGINS": str(Path(__file__).with_name("connection_plugins")),
            "ANSIBLE_TRANSPORT": "nsenter",
            "ANSIBLE_REMOTE_USER": "root",
            "ANSIBLE_PIPELINING": "true",
            "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
        }
        done = attempt("sh", "-ec", f"{self._command} -vvv --diff {options}", cwd=self.folder, env=env)
        assert self.secret not in done.stdout + done.stderr
        return done

    def play(self, options=""):
        """Run the playbook, and return the number of changed tasks for each host."""
        done = self.attempt(options)
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr
        recap = re.findall(r"(?m)^(\w+) +: ok=\d+ +changed=(\d+)", done.stdout)
        return {name: int(changed) for name, changed in recap}

    def processes(self):
        return {name: unit(host, "MainPID") for name, host in self.hosts.items()}

    def assert_one_cluster(self):
        """This does not wait, because the playbook has done so."""
        statuses = [json.loads(host("vsync status --json")) for host in self.hosts.values()]
        assert len({status["view"]["id"] for status in statuses}) == 1
        found = sorted((row["name"], row["member"], row["votes"]) for row in statuses[-1]["nodes"])
        assert found == [(name, True, int(name != "delta")) for name in sorted(self.hosts)]


@pytest.fixture(scope="module")
def site(tool, tmp_path_factory):
    """Three hosts that the playbook has set up strictly one after another."""
    for program in ("ansible-playbook", "openssl"):
        tool(program)
    if why := missing():
        pytest.skip(why)
    with lan(tmp_path_factory.mktemp("hosts")) as new_host:
        site = Site(tmp_path_factory.mktemp("site"), new_host)
        for name in ("alpha", "beta", "gamma"):
            site.add(name)
        assert site.play("--forks=1 -e vsync_serial=1") == dict.fromkeys(site.hosts, 3)
        yield site


def test_the_first_run_forms_one_cluster(site):
    site.assert_one_cluster()
    for host in site.hosts.values():
        assert json.loads(host("vsync config show --json"))["settings"]["timing.keep_ms"] == 31000
        assert host("systemctl is-enabled vsyncd; stat -c '%U %a' /etc/vsync/join.secret") == "enabled\nroot 600"
        assert host("find /var/lib/vsync ! -user vsync") == ""
        assert site.secret not in host("journalctl")


def test_the_second_run_changes_nothing(site):
    before = site.processes()
    assert site.play() == dict.fromkeys(site.hosts, 0)
    assert site.processes() == before


def test_a_fourth_host_joins_without_a_vote_and_no_node_restarts(site):
    before = site.processes()
    site.add("delta")
    assert site.play() == dict.fromkeys(before, 1) | {"delta": 3}  # the others have a new seed
    site.assert_one_cluster()
    assert site.processes().items() > before.items()
