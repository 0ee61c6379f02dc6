"""A few faults in real clusters with short timers, while clients lock.

The histories of the clients are judged; after each fault every client must get locks again, and at the end every
lock must be free. ``test_storm_each_fault`` has all faults.
Random ones: ``python -m tests.lab.locks.storm --nodes 5``.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.locks.soak import main as soak
from tests.lab.locks.storm.__main__ import main
from tests.lab.locks.storm.run import Plan, Storm, StormError
from tests.live.arena import Arena, needs_network, short

pytestmark = [pytest.mark.live, pytest.mark.timing, pytest.mark.timeout(180), pytest.mark.long]


@pytest.fixture(scope="module")
def arena(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Arena]:
    """Short timers and no keep time. ``test_storm_each_fault.py`` has the settings of ``vsync init``."""
    arena = Arena(Plan(seed=11, clients=3, fast=True, keep_leases=0), tmp_path_factory)
    yield arena
    arena.finish()


@needs_network
@pytest.mark.parametrize("fault", ["minority", "alone", "stop", "wipe"])
def test_all_is_in_order_after(arena: Arena, fault: str) -> None:
    arena.strike(fault)


def test_a_daemon_that_ends_on_its_own_is_reported_and_no_process_is_left(tmp_path: Path) -> None:
    folder = short(tmp_path)
    with (
        pytest.raises(StormError, match="node a has ended on its own"),
        Storm(Plan(nodes=1, clients=1, fast=True, namespaces=False), folder) as storm,
    ):
        storm.cluster.kill("a")  # not by the storm
        storm.pause(0)
    assert not processes_of(folder)


def processes_of(folder: Path) -> list[str]:
    """Return the command lines that name the folder."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            words = path.read_text().split("\0")
            if any(str(folder) in word for word in words) and int(path.parent.name) != os.getpid():
                found.append(" ".join(words))
    return found


def test_the_soak_command(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """One node and one fault, as the seed says."""
    words = ["--seed", "2", "--rounds", "1", "--nodes", "1", "--clients", "2", "--names", "1", "--fast", "--folder"]
    assert soak([*words, str(short(tmp_path))]) == 0
    out = capsys.readouterr().out
    assert re.search(r"faults +1: 1 ", out)
    assert "good: linearizable" in out


def test_faults_of_the_network_need_one(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--loopback", "--fault", "alone"]) == 2
    assert "these faults need network namespaces" in capsys.readouterr().err
