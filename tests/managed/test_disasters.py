"""The procedures of ``docs/disasters.md`` as they are printed, in managed clusters.

``tests/vsync/cli/test_recover.py`` runs those for static configuration.
"""

import signal
from pathlib import Path

import pytest

import dlm
import vsync
from tests.managed.hosts import Hosts
from tests.managed.seeded import SeededHosts
from tests.vsync.memory_nodes import WAIT
from tests.vsync.recovery.procedures import commands_of, printed
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

ASKING = ("bootstrap", "leave", "nodes", "recover", "restore")


def follow(hosts, name, words):
    """Run a command on a host, and answer its question."""
    hosts(name, *words, *["--yes"] * (words[0] in ASKING))


def use(hosts, name):
    """Return how often the state and the counter have been used, with this time."""
    with vsync.connect(hosts.url(name)) as client, vsync.ReplicatedDict(client, "uses") as shared:
        shared.set("count", count := shared.get("count", 0, timeout=WAIT) + 1, timeout=WAIT)
    with dlm.Client(hosts.url(name)) as locks:
        return count, locks.counter("uses").add(timeout=90)


def fill(hosts):
    """The backup has one use, and the disks have two."""
    hosts("a", "config", "set", "timing.keep_ms=0")  # which shortens the wait for the first lock after a loss
    use(hosts, "a")
    follow(hosts, "a", printed("Make a backup", "backup cluster"))
    use(hosts, "a")


def test_most_machines_are_lost_and_one_of_them_returns():
    heading = "Most machines are permanently lost"
    with Hosts() as hosts:
        hosts.three()
        until(lambda: hosts.votes("a") == dict.fromkeys("abc", 1), "a vote for each node")
        fill(hosts)
        for name in "bc":
            hosts.stop(name, signal.SIGKILL)
        until(lambda: not hosts.answer("a")["view"]["primary"], "the loss of the quorum")
        for words in commands_of(heading):
            for node in "bc" if "NODE" in words else "-":
                follow(hosts, "a", [word.replace("NODE", node) for word in words])
        for start in "clients ls", "invite --list":
            follow(hosts, "a", printed(heading, start))
        follow(hosts, "b", printed(heading, "leave"))
        hosts("b", "join", hosts.invite("a"))
        assert use(hosts, "b") == (3, 3)


def test_all_disks_are_lost_without_a_backup():
    heading = "All disks are lost"
    with SeededHosts() as hosts:
        hosts("b", "join", hosts.init()[0])
        for name in "ab":
            hosts.wipe(name, keep_config=True)
        for name in "ab":
            follow(hosts, name, printed(heading, "leave"))
        follow(hosts, "a", printed(heading, "init --force"))
        hosts("b", "join", hosts.invite("a"))
        assert use(hosts, "b") == (1, 1)


def test_a_restore_replaces_the_cluster_that_autopilot_has_founded_after_the_loss():
    with SeededHosts() as hosts:
        hosts.found()
        fill(hosts)
        for name in "abc":
            hosts.wipe(name)
        hosts.found()
        for name in "abc":
            follow(hosts, name, printed("Restore", "leave"))
        restore, *rest = commands_of("Restore", "restore")
        follow(hosts, "a", restore)
        secret = Path(hosts.folder, "join.secret")
        secret.touch(0o600)
        secret.write_text(hosts.env["VSYNC_SECRET"])
        follow(hosts, "a", printed("Restore", "autopilot set", PATH=str(secret)))
        hosts.found()
        for words in rest:
            follow(hosts, "a", words)
        assert use(hosts, "c") == (2, 2)
