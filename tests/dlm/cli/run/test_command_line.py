"""``dlm run`` with real daemons: long waits, restarts, odd bytes, runs inside runs, ``--no-fork``."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import closing

import pytest

import dlm
from tests.dlm.cli.run.guards import alive
from tests.timers import LiveCluster, timers
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

LONG_S = 90
RUN = [sys.executable, "-m", "dlm", "run"]


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(2) as made:
        yield made


@pytest.fixture
def locks(cluster):
    with closing(dlm.connect(cluster["b"].url, name="backup")) as client:
        client.acquire("ready", timeout=LONG_S).release()
        yield client


@pytest.fixture
def unstarted():
    made = []

    def make(nodes):
        made.append(LiveCluster(nodes))
        return made[-1]

    yield make
    for each in made:
        each.close()


@pytest.fixture
def start():
    """Starts ``dlm run`` at a node. Its scripts have ``$RUN`` for another one."""
    started = []

    def start(node, *words):
        environment = {**os.environ, "VSYNC_URL": node.url, "RUN": " ".join(RUN), "SHELL": "/bin/sh"}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        started.append(subprocess.Popen([*RUN, *words], env=environment, errors="surrogateescape", **pipes))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


def end(process):
    out, err = process.communicate(timeout=LONG_S)
    return process.returncode, out, err


def go(process):
    process.stdin.write("go\n")
    process.stdin.flush()


def waiters(locks, name):
    info = locks.show(name)
    return len(info.waiters or ()) if info else 0


# -- long waits


def test_a_long_wait_names_the_holder_once(cluster, locks, start):
    with locks.lock("held"):
        run = start(cluster["a"], "held", "true")
        line = run.stderr.readline()
    assert f"waiting for 'held': process {os.getpid()} (backup) of node b holds EX" in line
    assert end(run) == (0, "", "")


@pytest.mark.smoke
def test_a_wait_without_a_majority_gives_the_advice_of_the_daemon(unstarted, start):
    lonely = unstarted(3)
    lonely.restart("a")
    lonely.wait(lambda: lonely.status("a"), "no daemon")
    advice = r"no quorum .*start the missing nodes"
    for run in [start(lonely["a"], "--space", space, "job", "true") for space in ("default", "new")]:
        assert re.search(f"waiting for 'job': {advice}", run.stderr.readline())
    code, _, err = end(start(lonely["a"], "--wait", "0.5", "job", "true"))
    assert code == 75
    assert re.search(f"not granted within 0.5 s: {advice}", err)


def test_the_wait_covers_a_daemon_that_comes_late_or_restarts(unstarted, start):
    one = unstarted(1)
    early = start(one["a"], "--wait", "200", "job", "-c", "echo held; read line")
    assert "is not running; start vsyncd" in early.stderr.readline()
    one.start()
    assert early.stdout.readline() == "held\n"
    waiting = [start(one["a"], *words, "job", "echo", "ran") for words in (["--wait", "200"], [])]
    with dlm.connect(one["a"].url) as locks:
        until(lambda: waiters(locks, "job") == 2, "both requests", LONG_S)
    one.leave("a")
    one.restart("a")
    end(early)
    for code, out, err in map(end, waiting):
        assert (code, out) == (0, "ran\n")
        assert "lost" not in err


def test_a_standby_outlasts_its_daemon_and_then_names_the_holder(unstarted, start):
    one = unstarted(1)
    standby = start(one["a"], "job", "echo", "ran")
    assert "is not running" in standby.stderr.readline()
    standby.send_signal(signal.SIGSTOP)  # so that it does not get the lock first
    one.start()
    with dlm.connect(one["a"].url) as locks, locks.lock("job", timeout=LONG_S):
        standby.send_signal(signal.SIGCONT)
        assert any(f"process {os.getpid()} " in line for line in standby.stderr)
    assert end(standby)[:2] == (0, "ran\n")


def test_a_daemon_that_never_comes_is_no_conflict(unstarted, start):
    code, _, err = end(start(unstarted(1)["a"], "--wait", "0.2", "-E", "0", "job", "true"))
    assert code == 4
    assert "start vsyncd" in err


def test_a_single_attempt_does_not_wait_for_the_daemon(unstarted, start):
    assert end(start(unstarted(1)["a"], "-n", "job", "true"))[0] == 4


@pytest.mark.parametrize("words", [[], ["--wait", "1h"], ["--once-per", "1d"]], ids=["plain", "wait", "once-per"])
def test_nothing_waits_for_a_daemon_that_was_never_set_up(unstarted, start, tmp_path, words):
    url = f"unix://{tmp_path}/missing/vsyncd.sock"
    assert end(start(unstarted(1)["a"], "--url", url, *words, "job", "true"))[0] == 4


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["SIGINT", "SIGTERM"])
def test_a_signal_ends_the_wait_for_the_daemon(unstarted, start, number):
    run = start(unstarted(1)["a"], "job", "echo", "ran")
    assert "is not running" in run.stderr.readline()
    run.send_signal(number)
    assert end(run)[:2] == (128 + number, "")


def test_the_wait_for_the_record_of_a_run_obeys_signals_and_wait(start):
    with LiveCluster(1, timing={"keep_ms": 5000}) as one:
        ways = {"INT": [], "TERM": [], "try": ["-n"], "wait": ["--wait", "6s"]}
        assert end(start(one["a"], "ready", "true"))[0] == 0
        script = "echo $$; read line"
        runs = {name: start(one["a"], *more, "--once-per", "1d", name, "-c", script) for name, more in ways.items()}
        commands = [int(run.stdout.readline()) for run in runs.values()]
        one.kill("a")
        for run in runs.values():
            go(run)
        until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in commands), "the end of the commands")
        runs["INT"].send_signal(signal.SIGINT)
        runs["TERM"].send_signal(signal.SIGTERM)
        ends = [(run.wait(LONG_S), run.stderr.read()) for run in runs.values()]
        assert [code for code, _ in ends] == [130, 143, 0, 0]
        assert all("may run again" in said for _, said in ends)


# -- stalls


def test_a_stall_of_the_daemon_kills_only_a_command_whose_lock_is_not_kept(unstarted, start):
    three = unstarted(3)
    three.start()
    node, script = three["a"], "echo held; read line; echo done"
    assert end(start(node, "ready", "true"))[0] == 0
    plain, periodic = start(node, "plain", "-c", script), start(node, "--once-per", "1d", "daily", "-c", script)
    unkept = start(node, "--no-keep", "unkept", "-c", script)
    assert [run.stdout.readline() for run in (plain, periodic, unkept)] == ["held\n"] * 3
    three.stop("a")
    time.sleep(1.5 * timers().lease / 1e6)  # the length of the stall
    assert unkept.wait(LONG_S) == 76
    three.cont("a")
    with dlm.connect(node.url) as locks:
        locks.acquire("back", timeout=LONG_S).release()
        assert locks.try_lock("plain") is None
    for run in (plain, periodic):
        go(run)
        assert end(run) == (0, "done\n", "")
    assert end(start(three["b"], "--once-per", "1d", "daily", "echo", "again")) == (0, "", "")


# -- any bytes


@pytest.mark.parametrize("how", ["-o", "-F"])
def test_names_programs_and_arguments_are_any_bytes(cluster, locks, start, tmp_path, how):
    program = tmp_path / "a-shell-with-a-byte-\udcfd"
    program.symlink_to("/bin/sh")
    script = 'echo "$DLM_LOCK $0"; read line; exit 7'
    run = start(cluster["a"], how, "-v", b"job\xff", "--", program, "-c", script, b"\xfe")
    assert run.stdout.readline() == "job\udcff \udcfe\n"
    assert locks.try_lock(b"job\xff") is None
    assert end(run)[0] == 7


# -- runs inside runs


@pytest.mark.parametrize("other", "ab", ids=["one host", "two hosts"])
def test_a_deadlock_of_scripts_is_found(cluster, locks, start, other):
    script = "echo held; read line; $RUN {} true"
    first = start(cluster["a"], "left", "-c", script.format("between -- $RUN right"))
    second = start(cluster[other], "right", "-c", script.format("left"))
    assert first.stdout.readline() == second.stdout.readline() == "held\n"
    go(first)
    until(lambda: waiters(locks, "right") == 3, "the request, and those of the two runs around it", LONG_S)
    (won, _, _), (refused, _, err) = sorted([end(second), end(first)])
    assert (won, refused) == (0, 75)
    assert re.search("deadlock: .* of node [abc] waits for .* in EX behind .* waits for", err)
    assert all(words in err for words in ("'left'", "'right'", "in the same order"))


def test_the_same_name_inside_itself_is_refused(cluster, start):
    code, _, err = end(start(cluster["a"], "own", "-c", "$RUN own true"))
    assert code == 75
    assert "an enclosing dlm run already holds it" in err


def test_a_shared_name_can_be_shared_inside_itself(cluster, start):
    assert end(start(cluster["a"], "-s", "read", "-c", "$RUN -s read true"))[0] == 0


def test_inner_runs_side_by_side_take_turns(cluster, locks, start):
    with locks.lock("turns"):
        run = start(cluster["a"], "outer", "-c", "$RUN turns echo ran & $RUN turns echo ran; wait")
        until(lambda: waiters(locks, "turns") == 4, "two requests, and those of the outer run", LONG_S)
    assert end(run)[:2] == (0, "ran\nran\n")


# -- who keeps the lock


@pytest.mark.parametrize("how", ["--close", "--no-fork"])
def test_a_closed_output_stays_closed_and_is_not_the_connection(cluster, locks, how):
    script = "test -e /proc/$$/fd/0 || test -e /proc/$$/fd/1 || exit 3"
    command = ["/bin/sh", "-c", 'exec "$@" <&- >&-', "sh", *RUN, how, "-u", cluster["a"].url, "quiet", "-c", script]
    assert subprocess.run(command, timeout=LONG_S, check=False).returncode == 3


def test_with_close_what_is_left_behind_does_not_keep_the_lock(cluster, locks, start):
    run = start(cluster["a"], "-o", "closed", "-c", "exec 3<&0; cat <&3 & echo $!")
    left = int(run.stdout.readline())
    with locks.lock("closed", timeout=LONG_S):
        assert alive(left)


def test_with_no_fork_the_command_and_its_children_keep_the_lock(cluster, locks, start):
    run = start(cluster["a"], "-F", "kept", "-c", "exec 3<&0; cat <&3 & echo $$; wait")
    assert int(run.stdout.readline()) == run.pid
    run.kill()
    run.wait()
    with pytest.raises(dlm.LockTimeout):
        locks.acquire("kept", timeout=0.3)
    end(run)
    locks.acquire("kept", timeout=LONG_S).release()


def test_with_no_fork_a_signal_withdraws_the_request(cluster, locks, start):
    with locks.lock("wanted"):
        run = start(cluster["a"], "-F", "wanted", "true")
        until(lambda: waiters(locks, "wanted"), "the request", LONG_S)
        run.terminate()
        assert end(run)[0] == -signal.SIGTERM
        until(lambda: not waiters(locks, "wanted"), "its end", LONG_S)


def test_the_command_of_a_stopped_run_ends_with_the_lease(cluster, locks, start):
    process = start(cluster["a"], "stopped", "-c", "echo $$; exec sleep 1000")
    command = int(process.stdout.readline())
    process.send_signal(signal.SIGSTOP)
    locks.break_lock("stopped")
    with locks.acquire("stopped", timeout=LONG_S):
        until(lambda: not alive(command))
    process.send_signal(signal.SIGCONT)
    assert end(process)[0] == 76
