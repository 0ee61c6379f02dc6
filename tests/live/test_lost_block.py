"""The procedure of ``docs/state-directory.md`` for a lost block of a write that only one disk had."""

import contextlib
import re
import sqlite3
import sys

import pytest

import vsync
from tests.live.helpers import log_lines, run, status
from tests.repo.pages import ROOT
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.monitoring.health import findings
from vsync.services.states.catalog import TAIL_BYTES

pytestmark = [pytest.mark.live, pytest.mark.long]

CALL_S = 60
CONFIRMED = {"d": {"in a block": bytes(2 * TAIL_BYTES), "in a row": 1}, "other": {"key": 2}}
MARK = b"unconfirmed"


class Hanging(LiveCluster):
    def _command(self, node):
        return [sys.executable, "-P", "-m", "tests.live.hanging_daemon", "--config", str(node.config)]


@pytest.fixture
def cluster():
    with contextlib.closing(Hanging(timing={"keep_ms": 0})) as cluster:
        for node in cluster.nodes:
            node.config.write_text(node.config.read_text() + '[quorum]\npolicy = "last_man_standing"\n')
        cluster.start()
        yield cluster


@contextlib.contextmanager
def opened(node, name="d"):
    with vsync.connect(node.url) as client, vsync.ReplicatedDict(client, name) as shared:
        yield shared


def is_written(cluster, node):
    store = status(cluster, node)["stores"]["states"]
    return store["has_copy"] and not store["writing_us"]


def printed_steps():
    """Return the old and the new name of the file, and the arguments of the command."""
    page = (ROOT / "docs/state-directory.md").read_text()
    item = page.partition("**A lost block of a write that only one disk had**")[2].partition("\n\n")[0]
    old, new, command = re.search(r"(?s)`(states\.db)`.*?`(states\.db\.\w+)`.*`vsync ([^`]+)`", item).groups()
    return old, new, command.split()


def crash_with_a_block_only_on_c(cluster):
    signs = [cluster.folder / f"{node}.blocks" for node in "ab"]
    log = cluster.folder / "c/states.db-wal"
    with opened(cluster["c"]) as shared:
        until(lambda: all(is_written(cluster, node) for node in "abc"), "three copies")
        for sign in signs:
            sign.touch()
        shared.submit("lost", MARK * TAIL_BYTES)
        until(lambda: MARK in log.read_bytes() and is_written(cluster, "c"), "the write")
        for fault in (cluster.stop, cluster.kill):
            for node in "abc":
                fault(node)
        with contextlib.suppress(vsync.NotConnected, TimeoutError):  # else it would send the write again
            shared.close(timeout=0)
    for sign in signs:
        sign.unlink()


def test_an_operator_ends_the_wait_for_a_lost_block_and_keeps_all_confirmed_writes(cluster):
    for name, entries in CONFIRMED.items():
        with opened(cluster["c"], name) as shared:
            for key, value in entries.items():
                shared.set(key, value, timeout=CALL_S)
    crash_with_a_block_only_on_c(cluster)
    path = cluster.folder / "c/states.db"
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        corruption = "UPDATE blocks SET value = zeroblob(length(value)) WHERE instr(value, ?)"
        assert db.execute(corruption, (MARK,)).rowcount == 1
    for nodes in ("ac", "b"):  # only c gets a copy of the first view, so the others can no longer prove anything
        for node in nodes:
            cluster.restart(node)
        cluster.wait_view(cluster.running)
        until(lambda: status(cluster, "a")["services"]["states"]["missing_blocks"], "the search for the block")
    until(lambda: "copy_incomplete" in {each.code for each in findings(status(cluster, "b"))}, "the finding")
    assert status(cluster, "c")["stores"]["states"]["lagging"] == [1, 2]
    until(lambda: log_lines(cluster["c"], str(path)), "the name of the file")
    assert [node.name for node in cluster.nodes if log_lines(node, "states.db")] == ["c"]

    old, new, command = printed_steps()
    assert cluster.leave("c") == 0
    for file in list(path.parent.glob(f"{old}*")):
        file.rename(file.with_name(file.name.replace(old, new)))
    cluster.restart("c")
    cluster.wait_view("abc")
    with opened(cluster["a"]) as shared, pytest.raises(vsync.StateLost):
        shared.copy(timeout=CALL_S)
    done = run("vsync", *command, "--yes", "--url", cluster["c"].url, seconds=CALL_S)
    assert done.returncode == 0, done.stderr

    for name, entries in CONFIRMED.items():
        with opened(cluster["b"], name) as shared:
            shared.set("later", 3, timeout=CALL_S)
            assert shared.copy(timeout=CALL_S) == entries | {"later": 3}
    assert path.with_name(new).exists()
