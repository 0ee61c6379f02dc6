"""``dlm run`` on a terminal: the command is its foreground job, as a shell would have it."""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.waiting import until

PROGRAM = Path(__file__).with_name("fake_run.py")
ROOT = PROGRAM.parents[2]


class Terminal:
    """A pseudo terminal whose session leader is a run, or a ``shell`` that has ``$RUN`` for one."""

    def __init__(self, script: str, shell: list[str] | None = None) -> None:
        self._master, slave = os.openpty()
        self.run = subprocess.Popen(
            [*(shell or [sys.executable, str(PROGRAM), "job", "--", "/bin/sh", "-c"]), script],
            env={**os.environ, "PYTHONPATH": str(ROOT), "RUN": f"{sys.executable} {PROGRAM}"},
            preexec_fn=lambda: self._log_in(slave),
        )
        os.close(slave)
        self.seen = ""

    @staticmethod
    def _log_in(slave: int) -> None:
        os.login_tty(slave)
        for number in (signal.SIGINT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            signal.signal(number, signal.SIG_DFL)  # these tests may be run where a shell has it ignored

    def type(self, text: str) -> None:
        os.write(self._master, text.encode())

    def expect(self, pattern: str) -> None:
        limit = time.monotonic() + 20
        while not re.search(pattern, self.seen):
            assert time.monotonic() < limit, f"no {pattern!r} in {self.seen!r}"
            try:
                if select.select([self._master], [], [], 1)[0]:
                    self.seen += os.read(self._master, 1000).decode()
            except OSError:  # the last one has closed it
                assert re.search(pattern, self.seen), f"no {pattern!r} in {self.seen!r}"

    def expect_stop(self) -> None:
        limit = time.monotonic() + 20
        pid, status = 0, 0
        while pid == 0:
            assert time.monotonic() < limit, "the run does not stop"
            pid, status = os.waitpid(self.run.pid, os.WUNTRACED | os.WNOHANG)
            time.sleep(0.005)
        assert os.WIFSTOPPED(status)

    def close(self) -> None:
        self.run.kill()
        self.run.wait()
        os.close(self._master)


@pytest.fixture
def terminals() -> Iterator[list[Terminal]]:
    made: list[Terminal] = []
    yield made
    for terminal in made:
        terminal.close()


def test_the_command_may_read_the_terminal(terminals: list[Terminal]) -> None:
    terminal = Terminal("echo ready; read x; echo got $x")
    terminals.append(terminal)
    terminal.expect("ready")
    terminal.type("this\n")
    terminal.expect("got this")
    assert terminal.run.wait(20) == 0


def test_ctrl_c_reaches_the_command(terminals: list[Terminal]) -> None:
    terminal = Terminal("trap 'echo interrupted; exit 3' INT; echo ready; while :; do sleep 0.01; done")
    terminals.append(terminal)
    terminal.expect("ready")
    terminal.type("\x03")
    terminal.expect("interrupted")
    assert terminal.run.wait(20) == 3


def test_ctrl_z_stops_both_and_continuing_the_run_continues_both(terminals: list[Terminal]) -> None:
    terminal = Terminal("echo ready; read x; echo got $x")
    terminals.append(terminal)
    terminal.expect("ready")
    terminal.type("\x1a")
    terminal.expect_stop()
    terminal.run.send_signal(signal.SIGCONT)
    terminal.type("more\n")
    terminal.expect("got more")
    assert terminal.run.wait(20) == 0


# -- under a shell with job control


def under_shell(terminals: list[Terminal], line: str) -> Terminal:
    terminals.append(Terminal(line, ["bash", "-m", "-c"]))
    return terminals[-1]


def test_a_pager_keeps_the_terminal(terminals: list[Terminal]) -> None:
    pager = "sh -c 'read first; echo ready; read x </dev/tty; echo got $x'"
    terminal = under_shell(terminals, f"$RUN job yes | {pager}; echo ended $?")
    terminal.expect("ready")
    terminal.type("this\n")
    terminal.expect(r"got this\s+ended 0")


def test_in_a_pipeline_the_terminal_goes_to_whoever_reads_it(terminals: list[Terminal]) -> None:
    """First the command asks for a password, then the pager wants a key."""
    pager = "sh -c 'read first; echo seen $first; read x </dev/tty; echo got $x'"
    terminal = under_shell(terminals, f"$RUN job sh -c 'read x; exec yes $x' | {pager}; echo ended $?")
    terminal.type("secret\n")
    terminal.expect("seen secret")
    terminal.type("key\n")
    terminal.expect(r"got key\s+ended 0")


@pytest.mark.parametrize("job", ["$RUN job sh -c {} | cat", "sh -c '$RUN job sh -c \"$0\"; true' {}"])
def test_ctrl_z_and_fg_in_a_pipeline_and_in_a_script(terminals: list[Terminal], job: str) -> None:
    line = job.format("'echo pid $$.; exec sleep 1000'") + "; echo prompt; read x; fg"
    terminal = under_shell(terminals, line)
    terminal.expect(r"pid \d+\.")
    stat = Path("/proc", re.findall(r"pid (\d+)", terminal.seen)[0], "stat")
    terminal.type("\x1a")
    terminal.expect("prompt")
    assert ") T " in stat.read_text()
    terminal.type("\n")
    until(lambda: ") T " not in stat.read_text(), "the command goes on")
    terminal.type("\x03")
    terminal.run.wait(20)


def test_a_job_in_the_background_stops_until_it_may_read(terminals: list[Terminal]) -> None:
    terminal = under_shell(terminals, "$RUN job sh -c 'read x; echo got $x' & wait $!; echo prompt; fg")
    terminal.expect("prompt")
    terminal.type("this\n")
    terminal.expect("got this")
    assert terminal.run.wait(20) == 0
