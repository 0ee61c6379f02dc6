"""``dlm run --max-hold`` on a real daemon: the command has exited before the next client gets the lock."""

import os
import signal
import subprocess
from contextlib import ExitStack, closing, suppress

import pytest

import dlm
from tests.dlm.cli.run.guards import alive
from tests.live.programs import python
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = pytest.mark.live
long = pytest.mark.long

LONG_S = 60
#: It ignores SIGTERM, and so does its child, which has left the process group.
STUBBORN = 'trap "" TERM; setsid sleep 100 & echo $$ $!; wait'


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(1) as made:
        with dlm.connect(made["a"].url) as locks:
            locks.acquire("first", timeout=LONG_S)  # else the first run would report the grace period
        yield made


@pytest.fixture
def rival(cluster):
    with closing(dlm.connect(cluster["a"].url)) as locks:
        yield locks


@pytest.fixture
def name(request):
    return request.node.name


@pytest.fixture
def start(cluster, name):
    def start(script, *options, limit="2s"):
        words = "run", "--url", cluster["a"].url, "--max-hold", limit, *options, name, "sh", "-c", script
        return stack.enter_context(python("-m", "dlm", *words, stdin=subprocess.PIPE, stderr=subprocess.PIPE))

    with ExitStack() as stack:
        yield start


def processes_of(run):
    pids = [int(word) for word in run.stdout.readline().split()]
    assert len(pids) == 2, run.communicate(timeout=LONG_S)
    return pids


def assert_exited_at_the_next_grant(rival, name, pids):
    with rival.lock(name, timeout=LONG_S):
        assert not any(map(alive, pids))


def ending(run):
    """Return the exit code and the messages, except the one that a slow daemon causes before the command starts."""
    lines = run.communicate(timeout=LONG_S)[1].splitlines(keepends=True)
    return run.returncode, "".join(line for line in lines if not line.startswith("dlm run: waiting for "))


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ("", 76),
        pytest.param("--kill-after 3s --lost-exit-code 9", 9, marks=long),
        pytest.param("--on-lost ignore", 76, marks=long),
        pytest.param("--no-fork --kill-after 1s", -signal.SIGKILL, marks=long),
    ],
)
def test_a_hung_command_is_killed_before_the_lock_passes_on(start, rival, name, options, code):
    run = start(STUBBORN, *options.split())
    assert_exited_at_the_next_grant(rival, name, processes_of(run))
    assert ending(run) == (code, f"dlm run: lock {name!r} has reached its --max-hold of 2 s: killing the command\n")


@long
@pytest.mark.parametrize("options", ["", "--kill-after 1s", "--on-lost warn", "--no-fork"])
def test_a_paused_run_neither_blocks_the_lock_nor_leaves_its_command_running(start, rival, name, options):
    run = start(STUBBORN, *options.split())
    pids, (holder,) = processes_of(run), rival.holders(name)
    os.kill(holder.pid, signal.SIGSTOP)
    try:
        assert_exited_at_the_next_grant(rival, name, pids)
    finally:
        with suppress(ProcessLookupError):
            os.kill(holder.pid, signal.SIGCONT)
    code, said = ending(run)
    assert (code, said.count("\n")) == (-signal.SIGKILL if options == "--no-fork" else 76, 1), said


@long
def test_with_no_fork_the_limit_outlives_the_process_that_took_the_lock(start, rival, name):
    pids, (holder,) = processes_of(start(STUBBORN, "--no-fork")), rival.holders(name)
    os.kill(holder.pid, signal.SIGKILL)
    assert_exited_at_the_next_grant(rival, name, pids)


@long
def test_the_lock_stays_held_while_the_command_cleans_up(start, rival, name):
    run = start('trap "echo cleans; read line; exit 0" TERM; sleep 100 & wait', "--kill-after", "1m")
    assert run.stdout.readline() == "cleans\n"
    with pytest.raises(dlm.LockTimeout):
        rival.acquire(name, timeout=3)  # longer than the time that dlm run adds for the exit
    assert ending(run)[0] == 76
    rival.acquire(name, timeout=0).release()


@pytest.mark.parametrize("options", ["", pytest.param("--no-fork", marks=long)])
def test_a_command_that_exits_in_time_is_not_affected(start, rival, name, options):
    assert ending(start("exit 7", *options.split(), limit="1h")) == (7, "")
    until(lambda: not rival.holders(name), "the release", LONG_S)


@long
def test_a_periodic_job_that_was_stopped_remains_due(start, rival, name):
    options = "--once-per", "366d"
    assert ending(start('trap "exit 0" TERM; sleep 100 & wait', *options, "--kill-after", "1m"))[0] == 76
    outputs = [start("echo ran", *options, limit="1h").communicate(timeout=LONG_S) for _ in range(2)]
    assert outputs == [("ran\n", ""), ("", "")]
