"""``vsync top`` on a pseudo-terminal and in a pipe."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import select
import subprocess
import sys
import termios

import pytest

from tests.waiting import until
from tests.web.scene import ODD_SHOWN, VSYNC, Programs
from vsync import cli
from vsync.monitoring.web.monitor import Monitor
from vsync.monitoring.web.top import PARTS, Scroll, frame

pytestmark = [pytest.mark.live, pytest.mark.long]

HOME, OWN_SCREEN, SHELL_SCREEN = "\x1b[H", "\x1b[?1049h", "\x1b[?1049l"
#: ``vsync`` whose snapshots all come from the file in the first argument.
WITH_ONE_SNAPSHOT = """
import json, pathlib, sys
from vsync import cli
from vsync.monitoring.web.monitor import Monitor
Monitor.snapshot = lambda self: json.loads(pathlib.Path(sys.argv[1]).read_text())
sys.exit(cli.run(sys.argv[2:]))
"""


class Terminal(contextlib.ExitStack):
    def __init__(self, url, program=VSYNC):
        super().__init__()
        self.outer, self.inner = os.openpty()
        self.callback(os.close, self.outer)
        self.callback(os.close, self.inner)
        termios.tcsetwinsize(self.inner, (24, 80))
        self.mode, self._printed = termios.tcgetattr(self.inner), b""
        env = {key: value for key, value in os.environ.items() if key not in ("COLUMNS", "LINES")} | {
            "TERM": "xterm"
        }
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), self.inner)
        self.top = self.enter_context(
            subprocess.Popen([*program, "top", "-u", url], env=env, start_new_session=True, **streams)
        )
        self.callback(self.top.kill)

    def read(self):
        while select.select([self.outer], [], [], 0.02)[0]:
            self._printed += os.read(self.outer, 65536)
        return self._printed.decode(errors="replace")

    def wait(self, condition):
        """Return the first whole screen that meets the condition."""

        def look():
            screen = re.sub(r"\x1b\[[\d;?]*[mhl]|\r", "", self.read().rpartition(HOME)[2])
            return "quit" in screen and condition(screen) and screen

        return until(look, "the screen", 60)


def test_keys_a_new_size_and_a_restart_of_the_daemon(cluster):
    with Terminal(cluster["c"].url) as terminal:
        assert terminal.wait(lambda screen: "3 of 3 members" in screen and "orders" in screen).count("\n") == 23
        os.write(terminal.outer, b"w")
        termios.tcsetwinsize(terminal.inner, (30, 300))
        terminal.wait(lambda screen: "UPTIME" not in screen and ODD_SHOWN in screen)
        cluster.leave("c")
        terminal.wait(lambda screen: "The daemon does not answer. The data shown is" in screen)
        cluster.restart("c")
        terminal.wait(lambda screen: "3 of 3 members" in screen)
        os.write(terminal.outer, b"q")
        until(lambda: SHELL_SCREEN in terminal.read())
        assert terminal.top.wait(60) == 0
        assert termios.tcgetattr(terminal.inner) == terminal.mode


def test_every_wait_can_be_reached_on_a_small_screen(cluster, tmp_path):
    """The snapshot is fixed, because a busy machine causes findings, and each one changes the size of a page."""

    def complete_snapshot():
        state = monitor.snapshot()
        has_all_waits = not state["gone"] and len(state["locks"].get("waits", ())) == 30
        return has_all_waits and all(node["member"] for node in state["cluster"]["nodes"]) and state

    def press(keys, first):
        os.write(terminal.outer, keys)
        screen = terminal.wait(lambda screen: re.search(rf"\(waits {first}-\d+ of 30:", screen))
        assert screen.count("\n") == 23
        assert "WAITS FOR" in screen
        return screen, int(re.search(r"waits \d+-(\d+) of 30: scroll with arrows", screen)[1]) - first + 1

    with Programs() as programs:
        for number in range(26):
            programs.start(cluster["a"].url, f"w{number}", wants=f"row/{number:02}")
        with contextlib.closing(Monitor(cluster["a"].url, "test")) as monitor:
            (tmp_path / "snapshot").write_text(json.dumps(until(complete_snapshot) | {"findings": []}))
        with Terminal(
            cluster["a"].url, [sys.executable, "-c", WITH_ONE_SNAPSHOT, tmp_path / "snapshot"]
        ) as terminal:
            screen, page = press(b"", 1)
            assert "Fault tolerance: 1 node" in screen
            assert "j/k  scroll" in screen
            assert screen.index("orders") < screen.index("UPTIME")
            assert "row/25" not in screen
            for keys, first in ((b"\x1b[B", 2), (b"jj\x1bOB", 5), (b"\x1b[Ak", 3), (b"\x1b[6~", 3 + page)):
                press(keys, first)
            press(b"\x1b[5~", 3)
            assert "row/25" in press(b"\x1b[F", 31 - page)[0]
            press(b"jjk", 30 - page)
            assert "orders" in press(b"\x1b[H", 1)[0]
            assert press(b"\x1bwk\x1b[1;5Cj", 2)[1] > page  # Esc and unknown keys do nothing


def test_ctrl_z_and_sigterm_give_the_terminal_back(cluster):
    with Terminal(cluster["a"].url) as terminal:
        terminal.wait(bool)
        os.write(terminal.outer, b"\x1a")  # without a shell nothing stops, so it goes on at once
        until(lambda: "quit" in terminal.read().partition(SHELL_SCREEN)[2].partition(OWN_SCREEN)[2])
        terminal.top.terminate()
        until(lambda: terminal.read().count(SHELL_SCREEN) == 2)
        assert terminal.top.wait(60) == 0
        assert termios.tcgetattr(terminal.inner) == terminal.mode


def test_a_pipe_gets_one_whole_frame(cluster, tmp_path, capsys):
    def frame_with_waits():
        code, text = cli.run(["top", "-u", cluster["a"].url]), capsys.readouterr().out
        return code == 0 and "WAITS FOR" in text and text

    text = until(frame_with_waits)
    assert re.search(r"orders +EX +\d+/migrate@b +\d+/backup@a", text)
    assert ODD_SHOWN in text
    assert "\x1b" not in text
    assert cli.run(["top", "--once", "-u", str(tmp_path / "none")]) == 4


@pytest.mark.parametrize(("width", "height"), [(80, 23), (40, 15), (132, 50)])
@pytest.mark.smoke
def test_a_large_cluster_fits_and_says_what_is_left_out(cluster, width, height):
    with contextlib.closing(Monitor(cluster["a"].url, "test")) as monitor:
        state = until(lambda: ((state := monitor.snapshot())["locks"] or {}).get("waits") and state)
    first = state["cluster"]["nodes"][0]
    state["cluster"]["nodes"] = [first] * 15 + [{**first, "name": "last", "member": False}]
    state["locks"] |= {"waits": state["locks"]["waits"] * 50, "total": 500}
    state["findings"] = []
    lines = frame(state, width, height)
    assert len(lines) == height
    assert max(line.cell_len for line in lines) <= width
    assert any("more lines of waits: press w" in line for line in lines)
    assert any(line.plain.startswith("last") for line in lines)


def test_a_cut_name_is_announced_also_on_a_low_screen(cluster):
    with contextlib.closing(Monitor(cluster["a"].url, "test")) as monitor:
        state = until(lambda: ((state := monitor.snapshot())["locks"] or {}).get("waits") and state)
    state["locks"] |= {"waits": [{**state["locks"]["waits"][0], "name": "n" * 100}] * 50, "total": 50}
    assert any(re.search("Cut: .*NAME", line.plain) for line in frame(state, 80, 23, "w"))
    for height, only in itertools.product(range(1, 12), ("", *PARTS)):
        assert len(frame(state, 80, height, only, Scroll(first=99))) <= height
    assert not any("Cut:" in line for line in frame(state))
