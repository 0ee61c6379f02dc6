"""Three minutes of the soak, and proofs that it sees a stuck waiter, a lock that is left, and a leak."""

from __future__ import annotations

import subprocess
import sys

import pytest

import dlm
from tests.effort import effort
from tests.lab.locks.soak import main
from tests.lab.locks.soak.growth import SLACK, measure
from tests.lab.locks.soak.plan import SoakPlan
from tests.lab.locks.soak.run import Soak
from tests.lab.locks.storm.run import StormError
from tests.live.arena import short

pytestmark = [pytest.mark.live, pytest.mark.long]
SMALL = SoakPlan(nodes=1, clients=2, pace=0.02, namespaces=False)


@pytest.mark.timing
@pytest.mark.timeout(600)
def test_a_short_soak(tmp_path, capsys):
    """Without root it has neither cuts nor a full disk. Growth is judged only in the thorough run, which is long
    enough.
    """
    code = main(["--mixed", "--seconds", effort("70", "180"), "--folder", str(short(tmp_path))])
    out = capsys.readouterr().out
    assert code == 0, out
    assert "good: no violation, no stuck waiter, " + effort("growth is not judged", "nothing grows") in out
    assert "MiB/descriptors: node a" in out


@pytest.mark.timing
def test_a_short_soak_with_new_names(tmp_path, capsys):
    folder = short(tmp_path)
    assert main(["--new-names", "--seconds", "6", "--folder", str(folder)]) == 0, capsys.readouterr().out
    assert [bool(path.read_text()) for path in folder.glob("*.rounds")] == [True] * 3


@pytest.mark.timing
def test_a_stuck_waiter_and_a_left_lock_are_found(tmp_path, monkeypatch):
    with Soak(SMALL, short(tmp_path)) as soak, dlm.connect(soak.cluster["a"].url) as locks:
        soak.stuck_s = 0.3
        stuck = pytest.raises(StormError, match=r"stuck.* 1 \(multi-locks at a\)")
        with locks.all(*(f"part{number}" for number in range(5))), stuck:
            soak.wait_progress(None, "in this test")
        monkeypatch.setattr(soak, "wait_progress", lambda *_: None)  # 0.3 s are too short for it
        with locks.lock("forgotten"), pytest.raises(StormError, match=r"locks are left.*forgotten"):
            soak.end()


def test_a_leak_is_measured():
    program = """
import os, threading
input("ready\\n")
kept = b"x" * 10_000_000, [os.dup(0) for _ in range(20)]
for _ in range(20):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
print(flush=True)
os.read(0, 1)
"""
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        child.stdout.readline()
        before = measure(0, "child", child.pid)
        child.stdin.write(b"\n")
        child.stdout.readline()
        after = measure(1, "child", child.pid)
    assert all(getattr(after, what) > getattr(before, what) + slack for what, slack in SLACK.items())
