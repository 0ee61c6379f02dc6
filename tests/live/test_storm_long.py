"""Storms with faults at random, and the command that runs them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.effort import effort
from tests.lab.locks.calls import Verb, What, parse
from tests.lab.locks.storm.run import Plan, Storm
from tests.lab.locks.storm.space_faults import SPACE_FAULTS
from tests.live.arena import KEEP_TIMES, needs_network, short

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(400)]


@needs_network
@pytest.mark.alone  # beside other tests five nodes miss these timers, and lose the token without a fault
@pytest.mark.parametrize("keep", KEEP_TIMES)
def test_faults_at_random_with_answers_at_delivery(tmp_path: Path, keep: int) -> None:
    """Five nodes; short timers, so that there is more trouble in less time."""
    with Storm(Plan(seed=23, nodes=5, fast=True, stable=False, keep_leases=keep), short(tmp_path)) as storm:
        storm.blow(effort(35, 60))
        while storm.counts.total() <= effort(3, 5):  # a slow machine needs more time for that many faults
            storm.blow(1)
        verdict = storm.finish()
    assert verdict.good, f"{verdict.report()}\nevidence: {tmp_path}"


@pytest.mark.parametrize("nodes", [1, 2, 3])
@pytest.mark.parametrize("keep", KEEP_TIMES)
def test_faults_on_top_of_each_other(tmp_path: Path, keep: int, nodes: int) -> None:
    """On the loopback; with fewer than three nodes every fault stops the whole cluster."""
    plan = Plan(seed=3, nodes=nodes, fast=True, rough=True, namespaces=False, keep_leases=keep)
    with Storm(plan, short(tmp_path)) as storm:
        storm.blow(rounds=300)
        verdict = storm.finish()
    assert verdict.good, f"{verdict.report()}\nevidence: {tmp_path}"
    assert verdict.grants >= 300


@pytest.mark.parametrize("keep", KEEP_TIMES)
def test_operations_on_lockspaces_never_give_two_holders(tmp_path: Path, keep: int) -> None:
    with Storm(Plan(seed=5, fast=True, namespaces=False, spaces=True, keep_leases=keep), short(tmp_path)) as storm:
        for fault in SPACE_FAULTS:
            storm.strike(fault)
        verdict = storm.finish()
    assert verdict.good, f"{verdict.report()}\nevidence: {tmp_path}"
    assert storm.refusals < len(SPACE_FAULTS)


def test_the_command_on_the_loopback(tmp_path: Path) -> None:
    """Without namespaces nobody needs to be root."""
    where = short(tmp_path) / "s"
    words = ["--loopback", "--fast", "--fault", "kill client", "--fault", "leave", "--folder", str(where)]
    done = subprocess.run(
        [sys.executable, "-m", "tests.lab.locks.storm", *words],
        capture_output=True, text=True, timeout=100, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert "good: linearizable" in done.stdout
    assert "2: 1 kill client, 1 leave" in done.stdout
    notes = [note for path in where.glob("*.notes") for note in parse(path.read_bytes())]
    assert set(Verb) == {note.verb for note in notes if note.what is What.CALL}
    assert {What.DIED, What.LEAVING, What.TROUBLE, What.CALM} <= {note.what for note in notes}
