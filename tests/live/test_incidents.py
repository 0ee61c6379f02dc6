"""The incidents of docs/incidents.md: each is staged, the commands print the quoted words, and the remedy helps.

Each incident is staged with real daemons, each in a network namespace of its own, which needs root. The output is
compared with the page, apart from times, process ids and counts of open files. Then the test applies the remedy,
and checks that the trouble is gone. The page shows paths as on an installed node.
"""

from __future__ import annotations

import contextlib
import resource
import shutil
import signal
import sys

import pytest

import dlm
import vsync
from tests.live.disks import fill
from tests.live.helpers import holder, run
from tests.live.incidents import PATIENCE_S, Stage, eventually, says, sections
from tests.live.strangers import as_nobody
from tests.waiting import until
from vsync.testing.network_namespaces import missing
from vsync.transport.cluster_key import create_key_file

pytestmark = [pytest.mark.live, pytest.mark.long]

LISTENER = "import signal, socket; s = socket.create_server(('{}', 7410)); print(1, flush=True); signal.pause()"
CLOCK_AHEAD = """
import runpy, time
true_ns = time.time_ns
time.time_ns = lambda: true_ns() + 11_100 * 10**9
time.time = lambda: time.time_ns() / 1e9
runpy.run_module("vsync.daemon", run_name="__main__")
"""
FENCING = '\n[dlm.fencing.{}]\nagent = "{}"\ntimeout_s = 1\nretries = 0\n'


@pytest.fixture
def new(request):
    """Makes the cluster for the section of the page that has the test's name."""
    if why := missing():
        pytest.skip(why)
    with contextlib.ExitStack() as ending:
        yield lambda **options: Stage(request.node.name.removeprefix("test_"), ending, **options)


@pytest.fixture
def stage(new):
    with new() as stage:
        yield stage


def test_the_page_has_twenty_incidents_with_two_commands_at_most():
    assert len(sections()) == 20
    for name, commands in sections().items():
        assert f"test_{name}" in globals()
        assert 1 <= len(commands) <= 2
        assert not any(says("OK: a is in a view of 3 of 3 nodes", quoted) for _, _, quoted in commands)


def test_unplugged_cable(new):
    with new(links=2) as stage:
        stage.well()
        stage.network.cut("c", link=0)
        stage.as_on_the_page()
        stage.network.mend("c", link=0)
        stage.well()


def test_network_partition(new):
    with new(nodes=5) as stage:
        stage.network.split(["abc", "de"])
        stage.as_on_the_page()
        stage.network.join()
        stage.well()


def test_one_broken_path(stage):
    stage.network.deafen("a", "c")
    stage.network.deafen("c", "a")
    stage.as_on_the_page()
    stage.network.undeafen("a", "c")
    stage.network.undeafen("c", "a")
    stage.well()


def test_loss_in_one_direction(new):
    with new(transport="udp") as stage:
        stage.network.deafen("a", "c")
        stage.as_on_the_page()
        stage.network.undeafen("a", "c")
        stage.well()


def wrong_file(stage, *changes):
    """Node c restarts with a changed file, and then with the right one."""
    right = wrong = stage["c"].config.read_text()
    for old, new in changes:
        wrong = wrong.replace(old, new)
    stage.restart_with("c", wrong)
    stage.as_on_the_page()
    stage.restart_with("c", right)
    stage.well()


def test_wrong_key(stage):
    create_key_file(stage.folder / "other.key")
    wrong_file(stage, ("cluster.key", "other.key"))


def test_wrong_cluster_name(stage):
    wrong_file(stage, ('"local"', '"staging"'), ('/c"', '/staging"'))


def test_mismatched_timers(stage):
    wrong_file(stage, ("[timing]", "[timing]\ntoken_ms = 1500"))


def test_wrong_transport(stage):
    wrong_file(stage, ("[cluster]", '[cluster]\ntransport = "udp"'))


def test_duplicate_node_id(stage):
    wrong_file(stage, ('2\nname = "b"', '3\nname = "b"'), ('3\nname = "c"', '2\nname = "c"'), ('/c"', '/new"'))


def test_port_in_use(stage):
    """Imitated: the test reads the daemon's stderr in place of the journal."""
    stage.leave("c")
    other = stage.spawn("c", "other.log", sys.executable, "-c", LISTENER.format(stage.network.address("c")))
    until(lambda: stage.read("other.log"), "the other program listens", PATIENCE_S)
    stage.restart("c")
    assert stage["c"].process.wait(PATIENCE_S) == 1
    stage.as_on_the_page()
    other.kill()
    other.wait()
    stage.follow("c", "daemon_not_running")
    stage.well()


def test_disk_full(new):
    stage = new()
    disk = stage.small_disk("c")
    with stage:
        filling = fill(disk)
        stage.as_on_the_page()
        filling.unlink()
        stage.well()


def test_disk_hung(new):
    """Imitated: the disk is a FUSE file system whose server is stopped. The write really blocks in the kernel."""
    stage = new()
    server = stage.served_disk("c")
    with stage:
        server.send_signal(signal.SIGSTOP)
        try:
            stage.restart_with("b", stage["b"].config.read_text())  # a node writes when the view changes
            stage.as_on_the_page()
        finally:
            server.send_signal(signal.SIGCONT)
        stage.well()


def test_stopped_daemon(stage):
    stage.stop("c")
    stage.as_on_the_page()
    stage.follow("c", "daemon_stopped")
    stage.well()
    until(lambda: "c stalled for" in stage.output("a", "vsync check"), "the pause is named", PATIENCE_S)


def test_out_of_file_descriptors(stage):
    c = stage["c"]
    stage.folder.chmod(0o755)
    before = resource.prlimit(c.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(c.pid, resource.RLIMIT_NOFILE, (256, before[1]))
    with contextlib.ExitStack() as clients:
        with as_nobody(), pytest.raises(vsync.NotConnected, match="too few file descriptors"):
            while True:
                clients.enter_context(vsync.connect(c.url))
        stage.as_on_the_page()
        resource.prlimit(c.pid, resource.RLIMIT_NOFILE, before)
        stage.well()


def test_clock_ahead(new):
    """Imitated: the daemon's ``time.time`` and ``time.time_ns`` are shifted."""
    stage = new()
    stage.programs["c"] = CLOCK_AHEAD
    with stage:
        stage.as_on_the_page()
        stage.leave("c")
        stage.programs.clear()
        shutil.rmtree(stage.folder / "c")  # the worst case: the next incarnation is lower than the last
        stage.restart("c")
        stage.well()


def power_off(stage, host):
    stage.network.cut(host)  # first, so that its kernel tells nobody
    stage.kill(host)


def power_on(stage, host):
    stage.network.mend(host)
    stage.restart(host)


def test_power_loss(stage):
    """Imitated: the cable is pulled and the daemon is killed; the disk loses nothing."""
    power_off(stage, "c")
    stage.as_on_the_page()
    power_on(stage, "c")
    stage.well()


def test_no_quorum(stage):
    stage.leave("b")
    stage.wait_view("ac")
    stage.kill("c")
    stage.as_on_the_page()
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


def patient(stage, more=""):
    """Give the nodes timers with which a busy machine costs nobody a lock."""
    for node in stage.nodes:
        assert "keep_ms = 10000" in node.config.read_text()
        text = node.config.read_text().replace(
            "keep_ms = 10000", "keep_ms = 20000\ntoken_ms = 3000\nlease_ms = 4000"
        )
        node.config.write_text(f"{text}\n{more}")
    return stage


def test_stuck_client(new):
    with patient(new()) as stage, holder(stage["c"], "backup") as (stuck, _):
        stuck.send_signal(signal.SIGSTOP)
        waiter = stage.spawn("b", "waiter.log", "dlm", "run", "backup", "--", "true")
        stage.as_on_the_page()
        stage.follow("a", "long_wait", when="stuck")
        assert waiter.wait(PATIENCE_S) == 0
        stage.well()


def test_deadlock_of_two_scripts(new):
    def script(host, first, second):
        inner = f"cd {stage.folder}; touch {first}; until [ -e {second} ]; do sleep 0.1; done"
        command = ["dlm", "run", first, "--", "sh", "-c", f"{inner}; dlm run {second} -- true"]
        return stage.spawn(host, "jobs.log", *command)

    with patient(new()) as stage:
        older = script("a", "db", "files")
        until((stage.folder / "db").exists, "the first lock", PATIENCE_S)
        younger = script("b", "files", "db")
        assert [each.wait(PATIENCE_S) for each in (older, younger)].count(0) == 1
        stage.as_on_the_page()
        assert [each.wait(PATIENCE_S) for each in [script(host, "db", "files") for host in "ab"]] == [0, 0]


def test_unanswered_stonith(new):
    """Imitated: the power loss as in ``test_power_loss``; the agent is a script that sleeps."""
    stage = new()
    agent = stage.folder / "fence_silent"
    agent.write_text("#!/bin/sh\nexec sleep 10\n")
    agent.chmod(0o755)
    patient(stage, "[dlm.lockspace.default]\nfencing = true" + "".join(FENCING.format(n, agent) for n in "abc"))
    with stage, holder(stage["c"], "journal"), dlm.connect(stage["a"].url) as locks:
        power_off(stage, "c")
        stage.as_on_the_page()
        stage.follow("a", "waits_for_fencing", when="down", answer="c")
        locks.acquire("journal", timeout=PATIENCE_S).release()
        power_on(stage, "c")
        stage.well()


def test_files_that_say_what_is_not_in_force(stage):
    """Another ``[quorum]`` section stops nobody. STONITH that is wanted and missing is named at each step."""

    def named(host, line, *words):
        eventually(lambda: stage.output(host, line), lambda text: says(text, "…".join(words)))

    more = '[quorum]\npolicy = "last_man_standing"\n[dlm.lockspace.default]\nfencing = true'
    text = stage["c"].config.read_text().replace("[timing]", "[timing]\ntoken_ms = 1500")
    stage.restart_with("c", f"{text}\n{more}\n")
    stage.wait_view("abc")
    for host in "ac":
        named(host, "vsync check", "WARNING", "the configuration file of c sets quorum.policy = last_man_standing")
        named(host, "vsync status", "quorum.policy = last_man_standing", "timing.token_ms = 1500")
    until(lambda: "quorum.policy" in stage.read("c.log"), "c is told", PATIENCE_S)
    assert "there is no agent for" in run("vsync.daemon", "--check-config", "-c", stage["c"].config).stdout
    named("c", "vsync check", "configuration says fencing = true remedy dlm space set default --fencing")
    stage.output("a", "dlm space set default --fencing")
    named("c", "vsync check", "requires STONITH, but there is no agent for a, b", "remedy add [dlm.fencing.NODE]")
