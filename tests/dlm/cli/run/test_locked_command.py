"""``dlm run``: exit codes, the environment, signals, the loss of the lock. Real processes, a scripted lock."""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dlm.cli.run.command_line import parse
from tests.dlm.cli.run.guards import alive, guard_of
from tests.waiting import until

PROGRAM = Path(__file__).with_name("fake_run.py")
ROOT = PROGRAM.parents[2]
SHELL = "/bin/sh"


class Runs:
    """Starts runs; ``fake`` says how the lock behaves."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.started: list[subprocess.Popen[str]] = []

    def start(self, *arguments: str, **fake: str) -> subprocess.Popen[str]:
        environment = {**os.environ, "PYTHONPATH": str(ROOT), **{f"FAKE_{k}": v for k, v in fake.items()}}
        process = subprocess.Popen(
            [sys.executable, str(PROGRAM), *arguments],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=self.folder,
        )
        self.started.append(process)
        return process

    def run(self, *arguments: str, **fake: str) -> tuple[int, str, str]:
        process = self.start(*arguments, **fake)
        out, err = process.communicate(timeout=30)
        return process.returncode, out, err

    def path(self, name: str) -> Path:
        return self.folder / name


@pytest.fixture
def runs(tmp_path: Path) -> Iterator[Runs]:
    made = Runs(tmp_path)
    yield made
    for process in made.started:
        process.kill()
        process.communicate()


def pid_in(path: Path) -> int:
    until(lambda: path.exists() and path.read_text().endswith("\n"), f"{path.name} was not written")
    return int(path.read_text())


# -- exit codes and surroundings


@pytest.mark.parametrize("code", [0, 1, 75, 255])
@pytest.mark.long(except_every=3)
def test_the_exit_code_is_passed_on(runs: Runs, code: int) -> None:
    assert runs.run("job", "--", SHELL, "-c", f"exit {code}")[0] == code


def test_the_exit_code_is_known_where_children_came_ignored() -> None:
    done = subprocess.run(
        [sys.executable, str(PROGRAM), "job", "--", SHELL, "-c", "exit 7"],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        preexec_fn=lambda: signal.signal(signal.SIGCHLD, signal.SIG_IGN),
        timeout=30,
        check=False,
    )
    assert done.returncode == 7


def test_the_command_leaves_no_zombie() -> None:
    """Process 1 of a container may never reap one, and ``time`` counts only processes that were waited for."""
    adopter = (
        "import os, subprocess, sys; from dlm.cli.run.processes import adopt_orphans; "
        "adopt_orphans(); subprocess.run(sys.argv[1:], check=True); os.wait()"
    )
    command = [sys.executable, "-c", adopter, sys.executable, str(PROGRAM), "job", "--", "true"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=30, check=False)
    assert "ChildProcessError" in done.stderr


def test_death_by_a_signal_is_128_plus_its_number(runs: Runs) -> None:
    assert runs.run("job", "--", SHELL, "-c", "kill -KILL $$")[0] == 128 + 9


def test_the_lock_is_released_after_the_command(runs: Runs) -> None:
    verbs = runs.path("verbs")
    assert runs.run("job", "--", "true", VERBS=str(verbs))[0] == 0
    assert verbs.read_text() == "lock unlock"


def test_the_environment_names_lock_mode_and_fence(runs: Runs) -> None:
    code, out, _ = runs.run("--shared", "job/1", "--", SHELL, "-c", "echo $DLM_LOCK $DLM_MODE $DLM_FENCE")
    assert (code, out) == (0, f"job/1 PR {1 << 32}\n")


def test_standard_input_goes_to_the_command(runs: Runs) -> None:
    process = runs.start("job", "--", "cat")
    assert process.communicate("through\n", timeout=30)[0] == "through\n"


def test_arguments_are_not_given_to_a_shell(runs: Runs) -> None:
    assert runs.run("job", "--", "echo", "$HOME;", "--wait", "*")[1] == "$HOME; --wait *\n"


def test_the_two_dashes_may_be_left_out(runs: Runs) -> None:
    assert runs.run("-v", "job", "echo", "-n", "x")[1] == "x"


def test_a_command_that_is_not_there(runs: Runs) -> None:
    verbs = runs.path("verbs")
    code, _, err = runs.run("job", "--", "no-such-command-here", VERBS=str(verbs))
    assert code == 127
    assert "no-such-command-here: command not found" in err
    assert verbs.read_text() == "lock unlock"


def test_a_command_that_cannot_be_executed(runs: Runs) -> None:
    runs.path("text").write_text("no program")
    assert runs.run("job", "--", "./text")[0] == 126


def test_not_acquired_is_75_or_what_was_asked_for(runs: Runs) -> None:
    code, _, err = runs.run("--no-wait", "job", "--", "true", LOCK="again")
    assert code == 75
    assert "'job' is not free" in err
    assert runs.run("-n", "-E", "3", "job", "--", "true", LOCK="again")[0] == 3
    assert runs.run("-n", "job", "--", "true", LOCK="no_quorum")[0] == 75


def test_a_wait_that_is_limited(runs: Runs) -> None:
    code, _, err = runs.run("--wait", "0.05", "job", "--", "true", LOCK="never")
    assert code == 75
    assert "not granted within 0.05 s" in err


def test_a_periodic_job_reports_a_timeout_without_a_holder(runs: Runs) -> None:
    code, _, err = runs.run("--once-per", "1h", "--wait", "0.05", "job", "--", "true", LOCK="never")
    assert code == 75
    assert "not granted within 0.05 s" in err


def test_an_unreachable_daemon_is_4_and_named(runs: Runs) -> None:
    code, _, err = runs.run("job", "--", "true", LOCK="unreachable")
    assert code == 4
    assert "unix:///nowhere" in err


def test_a_request_that_makes_no_sense_is_125(runs: Runs) -> None:
    assert runs.run("job", "--", "true", LOCK="invalid")[0] == 125


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["job"],
        ["job", "--"],
        ["job", "more", "--", "true"],
        ["--mode", "XX", "job", "--", "true"],
        ["--wait", "-1", "job", "--", "true"],
        ["--wait", "nan", "job", "--", "true"],
        ["--wait", "1", "--no-wait", "job", "--", "true"],
        ["--shared", "--mode", "EX", "job", "--", "true"],
        ["--once-per", "0", "job", "--", "true"],
        ["--once-per", "1d", "--shared", "job", "--", "true"],
        ["--once-per", "1d", "--no-fork", "job", "--", "true"],
        ["--once-per", "1d", "--period-offset", "24h", "job", "--", "true"],
        ["--at-most-once", "job", "--", "true"],
        ["--period-offset", "1h", "job", "--", "true"],
        ["-E", "256", "job", "--", "true"],
        ["--wait", "1e12", "job", "--", "true"],
        ["--max-hold", "0", "job", "--", "true"],
        ["--space", "\udcff", "job", "--", "true"],
        ["-s", "-x", "job", "true"],
        ["-F", "-o", "job", "true"],
        ["--keep", "job", "true"],
        ["job", "-c"],
        ["job", "-c", "echo", "more"],
        ["-c", "true", "job", "true"],
    ],
)
def test_usage_errors_are_2(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as end:
        parse(arguments)
    assert end.value.code == 2
    assert "usage: dlm run" in capsys.readouterr().err


def test_no_fork_is_refused_in_process_1(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "getpid", lambda: 1)
    assert parse(["job", "true"])[0].command == ("true",)
    with pytest.raises(SystemExit) as end:
        parse(["--no-fork", "job", "true"])
    assert end.value.code == 2


# -- signals


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1])
@pytest.mark.long(except_every=3)
def test_signals_are_passed_on(runs: Runs, number: signal.Signals) -> None:
    name = number.name.removeprefix("SIG")
    script = f"trap 'echo got; exit 7' {name}; echo $$ >pid; while :; do sleep 0.01; done"
    process = runs.start("job", "--", SHELL, "-c", script)
    pid_in(runs.path("pid"))
    process.send_signal(number)
    assert process.communicate(timeout=30)[0] == "got\n"
    assert process.returncode == 7


def test_signals_reach_the_whole_process_group(runs: Runs) -> None:
    process = runs.start("job", "--", SHELL, "-c", "sleep 1000 & echo $! >pid; wait")
    grandchild = pid_in(runs.path("pid"))
    process.terminate()
    assert process.wait(30) == 128 + signal.SIGTERM
    until(lambda: not alive(grandchild), "the grandchild has outlived the signal")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_the_wait_for_the_lock(runs: Runs, number: signal.Signals) -> None:
    ready = runs.path("ready")
    process = runs.start("job", "--", "touch", "ran", LOCK="never", READY=str(ready))
    until(ready.exists, "the lock was not asked for")
    process.send_signal(number)
    assert process.wait(30) == 128 + number
    assert not runs.path("ran").exists()


def test_a_harmless_signal_does_not_end_the_wait(runs: Runs) -> None:
    ready = runs.path("ready")
    process = runs.start("job", "--", "true", LOCK="never", READY=str(ready))
    until(ready.exists, "the lock was not asked for")
    process.send_signal(signal.SIGWINCH)
    process.send_signal(signal.SIGTERM)  # taken in order
    assert process.wait(30) == 128 + signal.SIGTERM


def test_the_command_starts_with_the_signals_open(runs: Runs) -> None:
    _, out, _ = runs.run("job", "--", "grep", "SigBlk", "/proc/self/status")
    assert int(out.split()[1], 16) == 0


def test_the_command_does_not_outlive_the_runner(runs: Runs) -> None:
    process = runs.start("job", "--", SHELL, "-c", "echo $$ >pid; exec sleep 1000")
    child = pid_in(runs.path("pid"))
    process.kill()
    until(lambda: not alive(child), "the command has outlived its runner")


# -- what the command has started


def test_what_the_command_has_started_does_not_outlive_a_killed_runner(runs: Runs) -> None:
    script = "(trap '' TERM; exec sleep 1000) & echo $! >pid; wait"
    process = runs.start("job", "--", SHELL, "-c", script)
    grandchild = pid_in(runs.path("pid"))
    guard = guard_of(process.pid)
    process.kill()
    until(lambda: not alive(grandchild), "the grandchild has outlived the runner")
    until(lambda: not alive(guard), "the guard has outlived the command")


#: Leaves an orphan in a session of its own, without the variables of ``dlm run``.
ESCAPES = "(env -i setsid sh -c 'echo $$ >pid; exec sleep 100' >&- 2>&- &); read line"


@pytest.mark.parametrize("end", ["loss", "loss with time", "killed runner", "killed guard"])
@pytest.mark.long(except_every=3)
def test_an_orphan_in_another_session_ends_before_the_lock_can_go(runs: Runs, end: str) -> None:
    lose, options = runs.path("lose"), ["--kill-after", "30"] * (end == "loss with time")
    process = runs.start(*options, "job", "--", SHELL, "-c", ESCAPES, LOSE=str(lose))
    orphan, guard = pid_in(runs.path("pid")), guard_of(process.pid)
    if end.startswith("loss"):
        lose.touch()
    else:
        os.kill(guard if end == "killed guard" else process.pid, signal.SIGKILL)
    until(lambda: not alive(guard) and not alive(process.pid), "the connection to the daemon stays open")
    assert not alive(orphan)


def test_a_stopped_command_is_not_continued_after_a_loss(runs: Runs) -> None:
    lose = runs.path("lose")
    script = "trap '' TERM; trap 'echo >continued' CONT; echo $$ >pid; while :; do read line; done"
    process = runs.start("job", "--", SHELL, "-c", script, LOSE=str(lose))
    command = pid_in(runs.path("pid"))
    os.kill(command, signal.SIGSTOP)
    until(lambda: ") T" in Path(f"/proc/{command}/stat").read_text(), "the command does not stop")
    lose.touch()
    assert process.wait(30) == 76
    assert not runs.path("continued").exists()


def test_signals_do_not_end_the_guard(runs: Runs) -> None:
    """Not those for the run, nor those for the command, nor what is sent to all that is called like the run."""
    script = "trap 'echo got >>got' TERM; sleep 1000 & echo $! >pid; while :; do wait; done"
    process = runs.start("job", "--", SHELL, "-c", script)
    grandchild = pid_in(runs.path("pid"))
    guard = guard_of(process.pid)
    assert os.getpgid(guard) == guard
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        os.kill(guard, number)
    process.terminate()
    until(runs.path("got").exists, "the command was not told")
    process.kill()
    until(lambda: not alive(grandchild), "the grandchild has outlived the runner")


def test_no_command_without_a_guard(runs: Runs) -> None:
    """It is killed while the lock is waited for."""
    go = runs.path("go")
    process = runs.start("job", "--", "touch", "ran", LOCK="later", GO=str(go))
    os.kill(guard_of(process.pid), signal.SIGKILL)
    go.touch()
    _, err = process.communicate(timeout=30)
    assert process.returncode == 126
    assert "touch: not started because its guard, process" in err
    assert not runs.path("ran").exists()


def test_what_runs_in_the_background_outlives_the_command(runs: Runs) -> None:
    script = "sleep 1000 >/dev/null 2>&1 & echo $! >pid; read line"
    process = runs.start("job", "--", SHELL, "-c", script)
    background = pid_in(runs.path("pid"))
    guard = guard_of(process.pid)
    try:
        assert process.communicate("go\n", timeout=30) == ("", "")
        assert process.returncode == 0
        assert not alive(guard)
        assert alive(background)
    finally:
        os.kill(background, signal.SIGKILL)


def test_the_guard_holds_no_output_open(runs: Runs) -> None:
    process = runs.start("job", "--", SHELL, "-c", "exec >&- 2>&-; echo $$ >pid; read line")
    pid_in(runs.path("pid"))
    guard = guard_of(process.pid)
    held = {os.readlink(path) for path in Path(f"/proc/{guard}/fd").iterdir()}
    assert process.stdout is not None
    assert process.stderr is not None
    assert held.isdisjoint(f"pipe:[{os.fstat(pipe.fileno()).st_ino}]" for pipe in (process.stdout, process.stderr))
    process.communicate("go\n", timeout=30)


# -- losing the lock


def test_a_lost_lock_ends_the_command(runs: Runs) -> None:
    lose = runs.path("lose")
    code, _, err = runs.run("job", "--", SHELL, "-c", f"touch {lose}; exec sleep 1000", LOSE=str(lose))
    assert code == 76
    assert "lost (no_quorum)" in err


def test_a_command_that_ignores_the_end_is_killed_with_its_group(runs: Runs) -> None:
    lose = runs.path("lose")
    script = f"trap '' TERM; sleep 1000 & echo $! >pid; touch {lose}; while :; do sleep 0.01; done"
    process = runs.start("--kill-after", "0.1", "job", "--", SHELL, "-c", script, LOSE=str(lose))
    grandchild = pid_in(runs.path("pid"))
    assert process.wait(30) == 76
    until(lambda: not alive(grandchild), "the grandchild has outlived the lock")


def test_what_the_command_leaves_behind_is_killed_too(runs: Runs) -> None:
    lose = runs.path("lose")
    script = f"(trap '' TERM; exec sleep 1000) & echo $! >pid; touch {lose}; wait"
    process = runs.start("job", "--", SHELL, "-c", script, LOSE=str(lose))
    grandchild = pid_in(runs.path("pid"))
    assert process.wait(30) == 76
    until(lambda: not alive(grandchild), "the grandchild has outlived the lock")


def test_the_command_does_not_go_on_while_others_may_have_the_lock(runs: Runs) -> None:
    """By default it gets no time after SIGTERM."""
    lose = runs.path("lose")
    script = f"trap '' TERM; echo $$ >pid; touch {lose}; while :; do sleep 0.01; done"
    process = runs.start("job", "--", SHELL, "-c", script, LOSE=str(lose))
    assert process.wait(30) == 76
    assert not alive(pid_in(runs.path("pid")))


def test_time_to_clean_up(runs: Runs) -> None:
    lose = runs.path("lose")
    script = f"trap 'echo clean; exit 0' TERM; touch {lose}; while :; do sleep 0.01; done"
    code, out, _ = runs.run("--kill-after", "30", "job", "--", SHELL, "-c", script, LOSE=str(lose))
    assert (code, out) == (76, "clean\n")


@pytest.mark.parametrize("ends", [False, True])
def test_a_command_that_cannot_be_killed(runs: Runs, ends: bool) -> None:
    """As with sudo. It goes on by itself, or it ends, and something that it has started goes on."""
    lose = runs.path("lose")
    script = "sleep 1000 >&- 2>&- & echo $! >pid; read line"
    process = runs.start("job", "--", SHELL, "-c", script, LOSE=str(lose), OTHER_USER="1")
    started = pid_in(runs.path("pid"))
    lose.touch()
    try:
        assert process.stderr is not None
        assert "lost (no_quorum)" in process.stderr.readline()
        said = "" if ends else process.stderr.readline()
        said += process.communicate("go\n", timeout=30)[1]
    finally:
        os.kill(started, signal.SIGKILL)
    assert "could not be killed and continue without the lock" in said
    assert "sudo dlm run NAME -- CMD" in said
    assert process.returncode == 76


def test_the_exit_code_for_a_lost_lock_can_be_chosen(runs: Runs) -> None:
    lose = runs.path("lose")
    script = f"trap 'exit 0' TERM; touch {lose}; while :; do sleep 0.01; done"
    assert runs.run("--lost-exit-code", "9", "job", "--", SHELL, "-c", script, LOSE=str(lose))[0] == 9


@pytest.mark.parametrize(("policy", "told"), [("warn", True), ("ignore", False)])
def test_a_lost_lock_may_be_survived(runs: Runs, policy: str, told: bool) -> None:
    lose = runs.path("lose")
    process = runs.start(
        "--on-lost", policy, "job", "--", SHELL, "-c", f"touch {lose}; read x; exit 5", LOSE=str(lose)
    )
    if told:
        assert process.stderr is not None
        assert "the command continues" in process.stderr.readline()
    until(lose.exists, "the command did not run")
    _, err = process.communicate("go\n", timeout=30)
    assert process.returncode == 5
    assert ("lost" in err) <= told


def test_a_command_that_survives_a_suspension_retains_its_lock(runs: Runs) -> None:
    suspend = runs.path("suspend")
    script = f"touch {suspend}; read x"
    process = runs.start("--on-lost", "warn", "job", "--", SHELL, "-c", script, SUSPEND=str(suspend))
    assert process.stderr is not None
    assert "lock 'job' is suspended; the command continues" in process.stderr.readline()
    suspend.unlink()
    until(suspend.with_suffix(".over").exists)
    assert process.communicate("go\n", timeout=30) == ("", "")


def test_a_lost_lock_ends_the_command_though_nobody_reads_the_message(runs: Runs) -> None:
    lose = runs.path("lose")
    process = runs.start("job", "--", SHELL, "-c", "trap '' TERM; echo $$ >pid; exec yes >&2", LOSE=str(lose))
    child = pid_in(runs.path("pid"))
    until(lambda: "(yes) S" in Path(f"/proc/{child}/stat").read_text(), "the pipe does not fill")
    lose.touch()
    until(lambda: not alive(child), "the command has outlived the lock")
    process.communicate(timeout=30)
    assert process.returncode == 76


# -- as process 1


def test_orphans_are_reaped() -> None:
    """A subreaper inherits orphans as process 1 does, and needs no privilege."""
    prctl, set_child_subreaper = ctypes.CDLL(None).prctl, 36
    with subprocess.Popen(
        [sys.executable, str(PROGRAM), "job", "--", SHELL, "-c", "echo $(sleep 100 >&- & echo $!); read x; exit 7"],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        preexec_fn=lambda: prctl(set_child_subreaper, 1, 0, 0, 0),
    ) as process:
        orphan = int(process.stdout.readline())
        assert f"PPid:\t{guard_of(process.pid)}\n" in Path(f"/proc/{orphan}/status").read_text()
        os.kill(orphan, signal.SIGKILL)
        until(lambda: not os.path.exists(f"/proc/{orphan}"), "the orphan stays a zombie")
    assert process.returncode == 7


# -- the options of flock(1)


@pytest.mark.parametrize("words", [["job", "-c", "a; b"], ["job", "--command", "a; b"], ["-c", "a; b", "job"]])
def test_a_string_goes_to_the_shell_of_the_user(words: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHELL", "/bin/zsh")
    assert parse(words)[0].command == ("/bin/zsh", "-c", "a; b")
    monkeypatch.delenv("SHELL")
    assert parse(words)[0].command == ("/bin/sh", "-c", "a; b")


@pytest.mark.parametrize("words", ["-xn", "-e --nb", "--exclusive --nonblock --close", "-o --timeout 0"])
def test_the_spellings_of_flock(words: str) -> None:
    assert parse([*words.split(), "job", "true"]) == parse(["--mode", "EX", "--no-wait", "job", "--", "true"])


def test_u_is_the_url() -> None:
    assert parse(["-u", "/some.sock", "job", "true"])[1] == "/some.sock"


def test_with_no_fork_the_exit_code_says_why_nothing_ran(runs: Runs) -> None:
    assert runs.run("-F", "-n", "-E", "3", "job", "true", LOCK="again")[0] == 3
    assert runs.run("-F", "job", "no-such-command-here")[0] == 127


def test_with_no_fork_the_command_has_the_usual_signals(runs: Runs) -> None:
    command = ["grep", "-E", "SigBlk|SigIgn", "/proc/self/status"]
    assert runs.run("-F", "job", *command)[1] == subprocess.check_output(command, text=True)


def test_with_no_fork_a_lost_lock_ends_the_command_and_what_it_has_started(runs: Runs) -> None:
    lose = runs.path("lose")
    script = "trap '' TERM; (sleep 100 & echo $! >orphan); sleep 100 & echo $! >pid; wait"
    process = runs.start("-F", "job", "--", SHELL, "-c", script, LOSE=str(lose))
    started = [pid_in(runs.path("orphan")), pid_in(runs.path("pid"))]
    lose.touch()
    assert "lost (no_quorum)" in process.communicate(timeout=30)[1]
    assert process.returncode == -signal.SIGKILL
    until(lambda: not any(map(alive, started)), "a process has outlived the lock")


def test_with_exit_code_0_for_a_conflict_another_holder_causes_no_output(runs: Runs) -> None:
    assert runs.run("-n", "-E", "0", "job", "--", "echo", "ran", LOCK="again") == (0, "", "")
    assert "is not free" in runs.run("-v", "-n", "-E", "0", "job", "true", LOCK="again")[2]


@pytest.mark.parametrize("form", ["--close", "--no-fork"])
@pytest.mark.parametrize("last", [3, 1100])
@pytest.mark.long(except_every=3)
def test_the_command_inherits_the_descriptors_of_the_caller(form: str, last: int) -> None:
    script = f'ulimit -n 2000; for n in $(seq 3 {last}); do eval "exec $n</dev/null"; done; "$@" <(echo ok)'
    command = ["bash", "-c", script, "-", sys.executable, str(PROGRAM), form, "job", "cat", f"/dev/fd/{last}"]
    done = subprocess.run(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, capture_output=True, timeout=30)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"ok\n", b"")


def test_the_command_inherits_no_descriptor_of_dlm_run(runs: Runs) -> None:
    assert runs.run("job", "--", SHELL, "-c", "ls /proc/$$/fd; true")[1].split() == ["0", "1", "2"]
