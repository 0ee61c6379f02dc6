"""A graceful stop of all nodes, with a library or a node of the last release."""

import json
import subprocess
from pathlib import Path

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(300), last_release]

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


def test_with_an_old_node_the_table_starts_empty_and_all_wait(fresh, old, today):
    """Node b stays away at first, because a and b would continue the table if they formed a view by themselves."""
    start(fresh, [today, today, old])
    set_keep_time(fresh, today)
    with dlm.connect(fresh.url("a")) as locks:
        held = locks.acquire("job", timeout=LIMIT_S, keep=True)
        for node in NAMES:
            fresh.leave(node)
        fresh.start("a", today)
        fresh.start("c", old)
        fresh.together("ac")
        assert locks_of(fresh, "a")["table_origin"]["code"] == "old_release"
        fresh.start("b", today)
        fresh.together()
        assert all(locks_of(fresh, node)["grants_wait_ms"] > KEEP_MS / 2 for node in NAMES)
        until(held.lost.is_set)
