"""The log of real daemons: levels by what an operator must do, priorities for journald, and a reload."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys

import pytest

from tests.vsync.daemons import Daemons, views

PROGRAM = """
from vsync.helpers.logs import configure, get_logger, print_error

configure("debug", "text")
log = get_logger("test")
for level in ("debug", "info", "warning", "error"):
    getattr(log, level)("line", text="a\\n<0>forged")
log.critical("line", exc_info=ValueError("below"))
print_error("the end")
"""


@pytest.fixture
def daemons(tmp_path):
    daemons = Daemons(tmp_path, "abc")
    yield daemons
    for process in daemons.running.values():
        process.kill()
        process.communicate()


def events_until(process, last):
    """Read the log up to the first event that has the fields of ``last``."""
    events = []
    while not events or not last.items() <= events[-1].items():
        events.append(json.loads(process.stderr.readline()))
    return events


@pytest.mark.parametrize("journal", [True, False])
def test_lines_have_priorities_for_journald_only(tmp_path, journal):
    path = tmp_path / "log"
    with path.open("w") as log:
        stream = (path if journal else tmp_path).stat()
        env = {**os.environ, "JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}
        subprocess.run([sys.executable, "-c", PROGRAM], stderr=log, env=env, check=True, timeout=60)
    starts = [line[:3] for line in path.read_text().splitlines() if line.startswith("<")]
    assert starts == (["<7>", "<6>", "<4>", "<3>", "<2>", "<2>", "<3>"] if journal else [])


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
def test_a_view_change_is_one_line_whose_level_says_what_to_do(daemons):
    a = daemons.start("a")
    events = events_until(a, {"what": "started; quorum missing", "level": "warning"})
    daemons.start("b")
    events += events_until(a, {"what": "b joined; quorum missing", "level": "warning"})
    for number, what, level in ((signal.SIGTERM, "c left", "info"), (signal.SIGKILL, "c lost", "warning")):
        daemons.start("c")
        events += events_until(a, {"event": "view_installed", "members": [1, 2, 3]})
        daemons.stop("c", number)
        events += events_until(a, {"event": "view_installed", "members": [1, 2]})
        assert (events[-1]["what"], events[-1]["level"]) == (f"{what}; quorum kept", level)
    daemons.stop("b", signal.SIGKILL)
    events += events_until(a, {"event": "view_installed", "members": [1]})
    assert (events[-1]["what"], events[-1]["level"]) == ("b lost; quorum lost", "error")
    if not any(event["event"] == "link_down" for event in events):
        events += events_until(a, {"event": "link_down"})
    assert {event["level"] for event in events if event["event"] == "link_down"} == {"warning"}
    names = {event["event"] for event in events}
    assert {name for name in names if "view" in name or "entered" in name} == {"view_installed"}


@pytest.mark.live
@pytest.mark.long
def test_a_reload_says_what_other_changes_need(daemons):
    old = daemons.file.read_text()
    daemons.file.write_text(old + 'log_level = "warning"\n')
    a = daemons.start("a")
    daemons.connect("a").close()
    agent = '[dlm.fencing.b]\nagent = "/bin/true"\noptions = {password = "secret"}\n'
    daemons.file.write_text(old.replace("[timing]", "[timing]\nlinger_ms = 3") + f"history = 5\n{agent}")
    a.send_signal(signal.SIGHUP)
    events = events_until(a, {"event": "reloaded", "log_level": "info"})
    remedies = {event["changed"]: event["remedy"] for event in events if event["event"] == "settings_not_applied"}
    assert "vsync config set" in remedies.pop("timing.linger_ms")
    assert remedies == {"daemon.history, dlm.fencing": "restart this node"}
    assert "secret" not in str(events)
    daemons.file.write_text(old + 'log_format = "text"\n')
    a.send_signal(signal.SIGHUP)
    line = next(line for line in a.stderr if "reloaded" in line or "settings_not_applied" in line)
    assert line.split()[1:] == ["info", "reloaded", "log_level=info"]


@pytest.mark.live
@pytest.mark.long
def test_a_ring_forms_while_nobody_reads_the_log(daemons):
    reader, writer = os.pipe()
    os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))  # full: the next write blocks
    command = [sys.executable, "-m", "vsync.daemon", "-c", daemons.file, "--node", "a", "--log-level", "debug"]
    daemons.running["a"] = subprocess.Popen(command, stderr=writer)
    os.close(writer)
    daemons.start("b")
    with open(reader, "rb"), daemons.connect("a") as client:
        assert views(client, 2)
        assert daemons.stop("a")[0] == 0
