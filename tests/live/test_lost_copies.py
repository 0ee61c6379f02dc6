"""A file of facts that is deleted, damaged or old counts as a lost disk, never as an empty or a valid copy."""

import contextlib
import os
import shutil
import sqlite3

import pytest

import dlm
from tests.live.facts import CALL_S, add, run_job
from tests.live.helpers import log_lines, run, works
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def cluster():
    """Without a keep time, for which grants would wait after each crash."""
    with LiveCluster(timing={"keep_ms": 0}) as cluster:
        with client(cluster, "a") as locks:
            assert (run_job(locks), add(locks)) == (True, 1)
        until(lambda: all(is_stored(cluster, node) for node in "abc"), "three copies")
        yield cluster


def client(cluster, node):
    return contextlib.closing(dlm.connect(cluster[node].url))


def store(cluster, node):
    return (cluster.status(node) or {}).get("stores", {}).get("facts", {})


def is_stored(cluster, node):
    found = store(cluster, node)
    return found.get("has_copy") and found["rows"] >= 2 and not found["writing_us"]


def crash(cluster, nodes):
    for fault in (cluster.stop, cluster.kill):
        for node in nodes:
            fault(node)


def start(cluster, nodes):
    for node in nodes:
        cluster.restart(node)
    cluster.wait_view(cluster.running)


def delete(file, earlier):
    file.unlink()


def truncate(file, earlier):
    os.truncate(file, file.stat().st_size // 2)


def corrupt(file, earlier):
    file.write_bytes(file.read_bytes().replace(b"ids/counter", b"idz/counter"))


def put_back(file, earlier):
    shutil.copyfile(earlier / file.name, file)


def merge_log(directory):
    """Do what SQLite does every thousand pages. Until then, the log hides any damage to the file."""
    with contextlib.closing(sqlite3.connect(directory / "facts.db")) as db:
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")


@pytest.mark.parametrize("name", ["facts.db", "facts.db-wal"])
@pytest.mark.parametrize("spoil", [delete, truncate, corrupt, put_back])
def test_a_node_with_a_spoiled_file_does_not_count_until_it_has_fetched_the_facts(cluster, tmp_path, spoil, name):
    """Node c is stale. If the file of b counted, those two would repeat a number."""
    directory = cluster.folder / "b"
    earlier = shutil.copytree(directory, tmp_path / "earlier")
    crash(cluster, "c")
    cluster.wait_view("ab")
    with client(cluster, "a") as locks:
        assert add(locks) == 2
    crash(cluster, "ab")
    if name == "facts.db":
        merge_log(directory)
    spoil(directory / name, earlier)

    start(cluster, "bc")
    assert len(log_lines(cluster["b"], " copy_lost ")) == 1
    until(lambda: store(cluster, "c")["waits_for_copies"], "the wait for another copy")
    start(cluster, "a")
    until(lambda: is_stored(cluster, "b"), "a new copy")

    crash(cluster, "abc")
    start(cluster, "bc")
    with client(cluster, "b") as locks:
        assert (run_job(locks), add(locks)) == (False, 3)


def test_after_the_loss_of_most_copies_locks_continue_and_facts_wait_for_an_operator(cluster):
    crash(cluster, "abc")
    for node in "ab":
        (cluster.folder / node / "facts.db").unlink()
    start(cluster, "bc")
    until(lambda: store(cluster, "c")["waits_for_copies"], "the wait for another copy")
    start(cluster, "a")
    for _ in range(2):  # another crash must not make the cluster forget its doubt
        works(cluster)
        with client(cluster, "a") as locks:
            for use in (add, run_job, lambda locks: run_job(locks, "new"), lambda locks: locks.create_space("new")):
                with pytest.raises(dlm.DLMError, match="vsync recover"):
                    use(locks)
        until(lambda: all(is_stored(cluster, node) for node in "abc"), "three copies")
        crash(cluster, "abc")
        start(cluster, "abc")
    works(cluster)
    done = run("vsync", "recover", "--yes", "--url", cluster["b"].url, seconds=CALL_S)
    assert done.returncode == 0, done.stderr
    with client(cluster, "a") as locks:
        assert (run_job(locks), add(locks)) == (False, 2)
