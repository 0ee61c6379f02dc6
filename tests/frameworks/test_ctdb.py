"""docs/ctdb.md, with three real ctdbd in their test mode: on loopback, without Samba."""

import random
import re
import shutil
import subprocess

import pytest

from tests.frameworks.one_node import BIN, alive, holder, three_nodes
from tests.frameworks.pages import PATIENCE_S, Page, needs
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live, pytest.mark.timing]

LOCK = "ctdb/cluster"
#: What follows the page's section ``[cluster]``.
OWN_SETTINGS = """\
    node address = {address}
[database]
    volatile database directory = {base}/volatile
    persistent database directory = {base}/persistent
    state database directory = {base}/state
[legacy]
    realtime scheduling = false
"""


@pytest.fixture(scope="module")
def cluster():
    needs(programs=["ctdbd", "ctdb"])
    with three_nodes() as cluster:
        yield cluster


class Ctdb:
    """The ctdbd of one node. Its number in CTDB is its place in ``addresses``."""

    def __init__(self, node, addresses, programs):
        self.node, self.number, self._page = node, node.id - 1, Page("ctdb", {"/opt/vsync/bin": BIN})
        root = node.socket.with_suffix(".root")  # a short path, for its sockets
        base = root / "etc/ctdb"
        self._page.write_files(root)
        for folder in ("volatile", "persistent", "state", "run", "var", "events/legacy"):
            (base / folder).mkdir(parents=True)
        with (base / "ctdb.conf").open("a") as settings:
            settings.write(OWN_SETTINGS.format(address=addresses[self.number], base=base))
        (base / "nodes").write_text("".join(f"{address}\n" for address in addresses))
        shutil.copy(shutil.which("true"), base / "notify.sh")
        self._env = ["env", "CTDB_TEST_MODE=yes", f"CTDB_BASE={base}", f"VSYNC_URL={node.url}"]
        self.process = programs.start(*self._env, "ctdbd", "--interactive")

    def ask(self, *command):
        assert self.process.poll() is None
        return subprocess.run([*self._env, *command], capture_output=True, text=True, timeout=PATIENCE_S).stdout

    def follows(self, leader):
        """Whether it knows this leader, and the recovery is over."""
        known = self.ask(*self._page.command("ctdb")).strip()
        return known == str(leader.number) and "Recovery mode:NORMAL" in self.ask("ctdb", "status")

    def logged(self, pattern):
        return len(re.findall(pattern, self.process.log.read_text()))


def test_ctdb_has_one_leader_through_a_crash_of_its_daemon_and_its_own(cluster, programs):
    network = f"127.{random.SystemRandom().randrange(1, 255)}.{random.SystemRandom().randrange(256)}"
    addresses = [f"{network}.{node.id}" for node in cluster.nodes]  # its own, as CTDB's port is fixed
    everyone = [Ctdb(node, addresses, programs) for node in cluster.nodes]
    helpers = []

    def next_leader(among):
        """Wait until a new helper holds the lock, and its node has led a recovery."""
        able = [each for each in among if each.node.running]

        def agreed():
            held = holder(cluster[cluster.running[0]], LOCK)
            if held is None or held.pid in helpers[:-1]:
                return None
            if held.pid not in helpers:
                assert not [pid for pid in helpers if alive(pid)]
                helpers.append(held.pid)
            leader = everyone[held.node - 1]
            return leader in able and all(each.follows(leader) for each in among) and leader

        return until(agreed, "a leader")

    until(lambda: all("OK" in each.ask("ctdb", "nodestatus") for each in everyone), "three healthy nodes")
    first = next_leader(everyone)

    cluster.kill(first.node.name)
    second = next_leader(everyone)  # also for the node without a daemon
    assert first.logged(r"dlm ctdb-mutex: lock 'ctdb/cluster' is lost \(daemon_gone\)") == 1
    until(lambda: first.logged(rf"dlm ctdb-mutex: .*{first.node.socket.name}"), "the cause in the log")
    until(lambda: "OK" in first.ask("ctdb", "nodestatus"), "a healthy node without a daemon")

    second.process.kill()
    third = next_leader([each for each in everyone if each is not second])
    assert {first, second, third} == set(everyone)
    # CTDB itself tries the lock on all nodes in each recovery, and complains if a second helper gets it.
    assert not [each for each in everyone if each.logged("Daemon able to take|Took recovery lock from daemon")]
