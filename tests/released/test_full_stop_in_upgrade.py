"""A graceful stop of all nodes, with nodes of the last release or an old library."""

import json
import subprocess
from pathlib import Path

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, NAMES, last_release, recent_releases
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, pytest.mark.timeout(300)]

HOLDER = Path(__file__).with_name("holder.py")
KEEP_MS = 60_000  #: a busy machine starts a daemon slowly


def locks_of(cluster, node):
    return cluster.status(node)["services"]["dlm"]


def start(cluster, packages):
    for node, package in zip(NAMES, packages, strict=True):
        cluster.start(node, package)
    cluster.together()


def set_keep_time(cluster, today):
    """Afterwards, because a cluster with empty disks would wait for the keep time of its files."""
    done = today.run("vsync", "config", "set", "--url", cluster.url("a"), f"timing.keep_ms={KEEP_MS}")
    assert done.returncode == 0, done.stderr
    until(lambda: all(locks_of(cluster, node)["keep_ms"] == KEEP_MS for node in NAMES))
    cluster.together()


@last_release
@pytest.mark.parametrize(("before", "after"), [("abc", "c"), ("c", "ab")], ids=["upgrade", "downgrade"])
def test_the_table_continues_in_a_mixed_ring(fresh, old, today, before, after):
    """``before`` and ``after`` are the nodes that run the last release."""
    start(fresh, [old if node in before else today for node in NAMES])
    set_keep_time(fresh, today)
    with dlm.connect(fresh.url("a")) as locks:
        held = locks.acquire("job", timeout=LIMIT_S, keep=True)
        for node in NAMES:
            fresh.leave(node)
        start(fresh, [old if node in after else today for node in NAMES])
        assert held.wait_valid(LIMIT_S)
        for node in NAMES:
            with dlm.connect(fresh.url(node)) as other:
                other.acquire("new", timeout=LIMIT_S).release()  # an empty table would wait for the keep time
                assert [each.fence for each in other.holders("job", fresh=True)] == [held.fence]


@recent_releases
def test_the_locks_of_an_old_library_survive(fresh, old, today):
    """The holder's node stops last, so the library has to keep its locks when that node pauses."""
    start(fresh, [today] * 3)
    set_keep_time(fresh, today)
    options = {"env": old.env, "cwd": fresh.folder, "stdin": subprocess.PIPE}
    with python(HOLDER, fresh.url("c"), "job", "5", "default", **options) as holder:
        fences = json.loads(holder.stdout.readline())
        for node in NAMES:
            fresh.leave(node)
        start(fresh, [today] * 3)
        with dlm.connect(fresh.url("a")) as locks:
            locks.acquire("new", timeout=LIMIT_S).release()
            until(lambda: not locks_of(fresh, "a")["parked"])
            assert {name: locks.holders(name, fresh=True)[0].fence for name in fences} == fences
        print(file=holder.stdin, flush=True)
        assert json.loads(holder.stdout.readline()) == {"valid": True, "lost": {}}
