"""A job's record with a time zone, beside the nodes and the library of the last release, and in a backup."""

import subprocess
import sys
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path

import pytest

import dlm
from tests.released.cluster import LIMIT_S, NAMES, SIXTH, Cluster
from vsync.cli import run

pytestmark = pytest.mark.live

OFFER = """
import dlm, sys
print(dlm.Client(sys.argv[1]).once_per("job", 86400, id, clock=lambda: float(sys.argv[2]), timeout=60))
"""


def in_berlin(text):
    return datetime.fromisoformat(f"2027-06-{text}+02:00").timestamp()


def offer(cluster, when, **more):
    """Return the period for which the job has run, if any."""
    periods = []
    with closing(dlm.Client(cluster.url("a"))) as locks:
        more |= {"clock": lambda: in_berlin(when), "timeout": LIMIT_S}
        locks.once_per("job", timedelta(days=1), lambda held: periods.append(held.period.isoformat()), **more)
    return periods[0] if periods else None


def start(cluster, package):
    for name in NAMES:
        cluster.start(name, package)
    cluster.together()


@pytest.fixture
def cluster():
    with Cluster(SIXTH, states=False) as cluster:
        cluster.configure("[timing]\n", "[timing]\nkeep_ms = 0\n")
        yield cluster


def test_both_libraries_share_a_record_on_nodes_of_the_last_release(cluster, old):
    def old_offer(when):
        command = [sys.executable, "-P", "-c", OFFER, cluster.url("b"), str(in_berlin(when))]
        return subprocess.check_output(command, env=old.env, timeout=2 * LIMIT_S) == b"True\n"

    start(cluster, old)
    assert offer(cluster, "10 03:00", tz="Europe/Berlin", at_most_once=True) == "2027-06-10T00:00:00+02:00"
    assert "tz=Europe/Berlin" in old.run("dlm", "--url", cluster.url("b"), "show", "--fresh", "job").stdout
    assert [old_offer("10 04:00"), old_offer("11 03:00")] == [False, True]
    assert not offer(cluster, "11 04:00", tz="Europe/Berlin")
    assert offer(cluster, "12 03:00") == "2027-06-12T00:00:00+00:00"  # the old library has removed the zone
    assert offer(cluster, "13 03:00", tz="Europe/Berlin") == "2027-06-13T00:00:00+02:00"
    assert old.run("dlm", "--url", cluster.url("b"), "reset-once", "job").returncode == 0


def test_the_zone_survives_a_recovery_from_a_backup(cluster, today, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    monkeypatch.setenv("VSYNC_URL", cluster.url("a"))
    start(cluster, today)
    assert offer(cluster, "10 01:00", tz="Europe/Berlin")
    assert run(["backup", "cluster.backup"]) == 0
    for name in NAMES:
        cluster.kill(name)
    for file in list(Path().glob("*.state/facts.db*")):
        file.unlink()
    start(cluster, today)
    assert run(["recover", "--from", "cluster.backup", "--yes"]) == 0
    assert not offer(cluster, "10 23:00")
    assert offer(cluster, "11 01:00") == "2027-06-11T00:00:00+02:00"
