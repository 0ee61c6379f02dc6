"""Nodes whose address is a host name start while the name server is silent, and clones are still refused."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import pytest

import dlm
from tests.vsync.cluster.seeds.loopback import SECRET
from tests.waiting import until
from vsync.client.probe import probe
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.management.member_calls import ask_nodes
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]

SITE = "import runpy; runpy.run_path({helper!r})['install']({names!r})\n"
#: Every process here has all loopback addresses. This one is to behave like a different machine.
ELSEWHERE = "import vsync.transport.address as module; module.is_local = lambda address: False\n"
LOG_VERDICTS = """
import os, vsync.cluster.management.member_calls as inquiry
def logged(*arguments, real=inquiry.runs_elsewhere):
    os.write(2, f"elsewhere: {(verdict := real(*arguments))}\\n".encode())
    return verdict
inquiry.runs_elsewhere = logged
"""
EMBEDDED = """
import signal, sys, vsync
folder, address = sys.argv[1:]
paths = {"config": f"{folder}/vsyncd.toml", "state_dir": f"{folder}/state", "socket": f"{folder}/vsyncd.sock"}
with vsync.Node(seeds=address, **paths):
    signal.pause()
"""


class Host:
    """A directory for a node that is named ``a.test``, with a name server of its own."""

    def __init__(self, folder, port, is_elsewhere=False):
        self.folder, self.node, self.address, self.process = folder, folder / "node", f"a.test:{port}", None
        folder.mkdir()
        site = SITE.format(helper=str(Path(__file__).with_name("slow_names.py")), names=str(folder))
        (folder / "sitecustomize.py").write_text(site + ELSEWHERE * is_elsewhere)
        self.seeds = [self.address]
        self.env = os.environ | {"PYTHONPATH": str(folder), "VSYNC_SECRET": SECRET}

    def answer(self):
        (self.folder / "new").write_text("127.0.0.1")
        (self.folder / "new").replace(self.folder / "a.test")

    def silence(self):
        (self.folder / "a.test").unlink()

    def start(self, *words):
        with open(self.folder / "log", "w") as log:
            self.process = subprocess.Popen([sys.executable, *words], env=self.env, stderr=log)

    def up(self):
        cluster = f"--seeds={','.join(self.seeds)}", f"--expect={len(self.seeds)}"
        options = f"--address={self.address}", "--listen=0.0.0.0", f"--name={self.folder.name}", *cluster
        self.start("-m", "vsync", "up", "--foreground", f"--dir={self.node}", *options)

    @property
    def log(self):
        return (self.folder / "log").read_text()

    def status(self):
        return probe(self.node / "vsyncd.sock", patience=10).status

    def voters(self):
        status = self.status()
        return status and sum(bool(row["votes"]) for row in status["nodes"])

    def answers_as_node(self):
        """A clone asks at the join port, which opens after the socket."""
        return ask_nodes(Folder(self.node / "state").read(), [self.address.replace("a.test", "127.0.0.1")])

    def serves(self):
        until(lambda: self.process.poll() is not None or self.status(), "the socket", 40)
        return self.process.poll() is None

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()


@pytest.fixture
def hosts(request):
    """Return a running node, and a host without files. The cluster has three voters, unless the test says less."""
    with tempfile.TemporaryDirectory() as folder:  # short enough for a socket
        port, *others = free_ports(getattr(request, "param", 3))
        both = Host(Path(folder, "a"), port), Host(Path(folder, "b"), port, is_elsewhere=True)
        nodes = [both[0], *(Host(Path(folder, f"n{other}"), other) for other in others)]
        for node in nodes[1:]:
            node.address = node.address.replace("a.test", "127.0.0.1")
        try:
            for node in nodes:
                node.seeds = [each.address for each in nodes]
                node.answer()
                node.up()
            until(lambda: both[0].voters() == len(nodes), "the founding", 60)
            until(both[0].answers_as_node, "the join port")
            yield both
        finally:
            for host in (*nodes, both[1]):
                host.kill()


@pytest.fixture
def stopped(hosts):
    """Return a node that does not run, and whose name server has become silent."""
    hosts[0].kill()
    hosts[0].silence()
    return hosts[0]


def test_a_silent_name_server_does_not_block_vsync_up(stopped):
    stopped.up()
    assert stopped.serves(), stopped.log


def test_a_silent_name_server_does_not_block_an_embedded_node(stopped):
    stopped.start("-c", EMBEDDED, str(stopped.node), stopped.address)
    assert stopped.serves(), stopped.log


def test_a_silent_name_server_does_not_block_vsync_start(stopped):
    run = partial(subprocess.run, env=stopped.env, timeout=40, check=True)
    try:
        run([sys.executable, "-m", "vsync", "start", f"--dir={stopped.node}"])
    finally:
        stopped.answer()
        run([sys.executable, "-m", "vsync", "stop", f"--dir={stopped.node}"])


def copy(original, clone):
    """Return the configuration file of the clone."""
    original.process.send_signal(signal.SIGSTOP)  # like the snapshot of a disk, the copy must be of one moment
    try:
        os.waitid(os.P_PID, original.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        shutil.copytree(original.node, clone.node, ignore=shutil.ignore_patterns("vsyncd.sock*"))
    finally:
        original.process.send_signal(signal.SIGCONT)
    config = clone.node / "vsyncd.toml"
    text = config.read_text().replace(str(original.node), str(clone.node))
    config.write_text(text.replace(original.address.replace("a.test", "0.0.0.0"), f"0.0.0.0:{free_ports(1)[0]}"))
    return config


@pytest.mark.parametrize("hosts", [1], indirect=True)
def test_a_clone_of_the_only_voter_grants_nothing_while_its_name_is_slow(hosts):
    original, clone = hosts
    clone.start("-m", "vsync.daemon", f"--config={copy(original, clone)}")
    until(lambda: "waiting for the name server" in clone.log or clone.status(), "the check", 40)
    with dlm.Client(original.node / "vsyncd.sock") as locks, locks.lock("x"):
        run = [sys.executable, "-m", "dlm", "run", f"--url={clone.node}/vsyncd.sock", "--wait=6s", "x", "true"]
        assert subprocess.run(run, timeout=60, check=False).returncode == 4, "two holders"
    clone.answer()
    assert clone.process.wait(60) == 1
    assert "runs on another host" in clone.log


@pytest.mark.parametrize("is_late", [False, True], ids=["prompt", "late"])
def test_a_clone_is_refused_as_soon_as_its_name_resolves(hosts, is_late):
    original, clone = hosts
    config = copy(original, clone)
    if not is_late:
        clone.answer()
    clone.start("-m", "vsync.daemon", f"--config={config}")
    assert clone.serves() == is_late, clone.log
    clone.answer()
    assert clone.process.wait(60) == 1
    assert "runs on another host" in clone.log
    assert original.status()


def test_a_daemon_that_reaches_itself_behind_nat_is_no_clone(stopped):
    host = stopped
    site = host.folder / "sitecustomize.py"
    site.write_text(site.read_text() + ELSEWHERE + LOG_VERDICTS)
    host.up()
    assert host.serves(), host.log
    until(lambda: (status := host.status()) and status["key_store"]["present"], "the join port")
    host.answer()
    until(lambda: host.log.count("elsewhere:") > 1, "the second check")
    assert host.log.count("elsewhere: False") == 2
