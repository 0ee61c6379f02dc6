"""Which timers the clusters of a test get, and what its failure reports."""

import re

import pytest

from tests.tiers.project import run_pytest
from tests.timers import LiveCluster, timers
from vsync.config.file import load
from vsync.types.settings import Settings

#: The test pauses the only child of pytest, which is the process that measures delays.
STALLED = """
import os, pathlib, re, signal, time, pytest

@pytest.mark.timing
def test_it():
    (sleeper,) = map(int, pathlib.Path(f"/proc/self/task/{os.getpid()}/children").read_text().split())
    output = pathlib.Path(f"/proc/{sleeper}/fd/1")
    while not re.search(r" (0\\.[5-9]|[1-9])", output.read_text()):
        os.kill(sleeper, signal.SIGSTOP)
        time.sleep(0.6)
        os.kill(sleeper, signal.SIGCONT)
        time.sleep(0.1)
    assert False
"""


@pytest.fixture(scope="module")
def shared_timers(tmp_path_factory):
    cluster = LiveCluster(1, folder=tmp_path_factory.mktemp("timers"))
    return load(cluster["a"].config).cluster.timing


def test_timers_are_calm_by_default(shared_timers):
    assert (shared_timers.token, shared_timers.lease) == (timers().token, timers().lease) == (3_000_000, 6_000_000)


@pytest.mark.timing
def test_a_marked_test_does_not_inherit_the_calm_cluster_of_its_module(shared_timers):
    assert shared_timers == timers() == Settings().timing


@pytest.mark.live
def test_a_failed_test_about_timing_prints_the_longest_scheduling_delay(tmp_path):
    (tmp_path / "test_it.py").write_text(STALLED)
    output = run_pytest("--timeout=60", cwd=tmp_path).stdout
    assert float(re.search(r"longest scheduling delay -+\n([\d.]+) s", output)[1]) >= 0.5
