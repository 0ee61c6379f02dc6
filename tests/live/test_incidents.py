"""Incidents with static configuration: each is staged, the commands print the quoted words, and the remedy helps.

Each daemon has its own network namespace, which needs root. ``tests/machines/test_incidents.py`` has the incidents
of managed clusters.
"""

from __future__ import annotations

import contextlib
import sys

import pytest

from tests.lab.ring.network_namespaces import missing
from tests.live.helpers import run
from tests.live.incidents import PATIENCE_S, Stage, eventually
from tests.transcripts import says
from tests.waiting import until
from vsync.transport.cluster_key import create_key_file

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

LISTENER = "import signal, socket; s = socket.create_server(('{}', 7410)); print(1, flush=True); signal.pause()"


@pytest.fixture
def stage():
    if why := missing():
        pytest.skip(why)
    with contextlib.ExitStack() as ending, Stage(ending) as stage:
        yield stage


def wrong_file(stage, transcript, *changes):
    """Node c restarts with a changed file, and then with the right one."""
    right = wrong = stage["c"].config.read_text()
    for old, new in changes:
        wrong = wrong.replace(old, new)
    stage.restart_with("c", wrong)
    stage.prints(transcript)
    stage.restart_with("c", right)
    stage.well()


def test_wrong_key(stage):
    transcript = """
        a# vsync check
        WARNING: refused, members; a is in a view of 2 of 3 nodes

        WARNING   c is refused: … its cluster key does not match
          remedy  every node needs the same key file: compare the fingerprints
                  (vsync keygen --show FILE)

        WARNING   absent: c, refused
          remedy  correct the node whose configuration differs from the rest, and
                  restart it
    """
    create_key_file(stage.folder / "other.key")
    wrong_file(stage, transcript, ("cluster.key", "other.key"))


def test_wrong_cluster_name(stage):
    transcript = """
        a# vsync check
        WARNING: refused, members; a is in a view of 2 of 3 nodes

        WARNING   c is refused: frame of another cluster from node 3
          remedy  compare [cluster] name on both sides

        WARNING   absent: c, refused
          remedy  correct the node whose configuration differs from the rest, and
                  restart it
    """
    wrong_file(stage, transcript, ('"local"', '"staging"'), ('/c"', '/staging"'))


def test_duplicate_node_id(stage):
    transcript = """
        a# vsync check
        WARNING: refused, members; a is in a view of 2 of 3 nodes

        WARNING   a sender is refused: node id 2 is used twice: 10.0.0.3:7410 claims it,
                  but it is configured at 10.0.0.2:7410
          remedy  stop the wrong one, or correct id or address

        WARNING   absent: c, …
    """
    wrong_file(
        stage, transcript, ('2\nname = "b"', '3\nname = "b"'), ('3\nname = "c"', '2\nname = "c"'), ('/c"', '/new"')
    )


def test_port_in_use(stage):
    """Imitated: the test reads the daemon's stderr in place of the journal."""
    transcript = """
        c# vsync check
        CRITICAL: cannot get the daemon's status

        CRITICAL  the daemon at unix:///run/vsync/vsyncd.sock is not running
          unsure  the node's files were not examined, so the reason is not known
          remedy  find out why vsyncd exited (standard error or log_file, or the log of
                  the program that embeds the node)
                  start vsyncd on this host, or the program that embeds the node
                  or if vsyncd is running:
                    set VSYNC_URL or --url to its socket
        c# journalctl -u vsyncd -o cat -n 1
        vsyncd: the node's own address 10.0.0.3:7410 is already in use;
        stop the process that is using this port (ss -ltnp) or change the node's address
    """
    stage.leave("c")
    other = stage.spawn("c", "other.log", sys.executable, "-c", LISTENER.format(stage.network.address("c")))
    until(lambda: stage.read("other.log"), "the other program listens", PATIENCE_S)
    stage.restart("c")
    assert stage["c"].process.wait(PATIENCE_S) == 1
    stage.prints(transcript)
    other.kill()
    other.wait()
    stage.follow("c", "daemon_not_running")
    stage.well()


def test_no_quorum(stage):
    transcript = """
        a# vsync check
        CRITICAL: quorum, members; a is in a view of 1 of 3 nodes

        CRITICAL  a has no quorum and grants no locks: only 1 of 3 votes
          remedy  restore contact with b, c
                  or if all nodes outside this view, including any that were added while
                  this one was away, are permanently gone:
                    make sure that vsyncd is off on them and stays off, or locks can
                    have two holders
                    on a: vsync bootstrap --override
                    on a: vsync nodes remove b
                    on a: vsync nodes remove c

        WARNING   absent: b, left gracefully 7 s ago
          remedy  start vsyncd on b, or the program that embeds the node

        WARNING   absent: c, its process seems to have exited 7 s ago: its address
                  refuses connections
          unsure  another machine with that address, or a firewall that rejects
                  connections, looks the same
          remedy  find out why vsyncd exited (standard error or log_file, or the log of
                  the program that embeds the node); if it is still running, run vsync
                  check there
                  start vsyncd on c, or the program that embeds the node
    """
    stage.leave("b")
    stage.wait_view("ac")
    stage.kill("c")
    stage.prints(transcript)
    stage.follow("a", "absent_left")
    stage.follow("a", "absent_died")
    stage.well()


def test_a_removed_node_with_hand_written_files_is_added_again(stage):
    stage.output("a", "vsync nodes remove c --yes")
    stage.follow("c", "removed")
    stage.well()


def test_a_draining_node_goes_back_to_work(stage):
    stage.output("c", "vsync drain")
    stage.follow("a", "draining", when="unwanted")
    stage.well()


def test_files_that_say_what_is_not_in_force(stage):
    """Another ``[quorum]`` section stops nobody. STONITH that is wanted and missing is named at each step."""

    def named(host, line, *words):
        eventually(lambda: stage.output(host, line), lambda text: says(text, "…".join(words)))

    more = '[quorum]\npolicy = "last_man_standing"\n[dlm.lockspace.default]\nfencing = true'
    text = stage["c"].config.read_text() + "[timing]\ntoken_ms = 1500"
    stage.restart_with("c", f"{text}\n{more}\n")
    stage.wait_view("abc")
    for host in "ac":
        named(host, "vsync check", "WARNING", "the configuration file of c gives quorum.policy = last_man_standing")
        named(host, "vsync status", "quorum.policy = last_man_standing", "timing.token_ms = 1500")
    until(lambda: "quorum.policy" in stage.read("c.log"), "c is told", PATIENCE_S)
    assert "there is no agent for" in run("vsync.daemon", "--check-config", "-c", stage["c"].config).stdout
    named("c", "vsync check", "configuration says fencing = true remedy dlm space set default --fencing")
    stage.output("a", "dlm space set default --fencing")
    named("c", "vsync check", "requires STONITH, but there is no agent for a, b", "remedy add [dlm.fencing.NODE]")
