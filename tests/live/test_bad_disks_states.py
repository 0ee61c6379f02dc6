"""Replicated states on real daemons whose disks hang, are full, or are new."""

import contextlib
import os
import re
import shutil
import sqlite3
import sys
from pathlib import Path

import pytest

import vsync
from tests.live.disks import fill, small_disk
from tests.live.helpers import status, view_ids, works
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.client.probe import probe
from vsync.client.readiness import why_not_ready
from vsync.monitoring.health import findings
from vsync.services.states.own_copy import UNWRITTEN_BYTES

pytestmark = [pytest.mark.live, pytest.mark.long]

MB = 1 << 20
VALUE = bytes(MB // 2)


class Hanging(LiveCluster):
    def _command(self, node):
        return [sys.executable, "-P", "-m", "tests.live.hanging_daemon", "--config", str(node.config)]


@contextlib.contextmanager
def opened(node, name="d"):
    with vsync.connect(node.url) as client, vsync.ReplicatedDict(client, name) as shared:
        yield shared


def write(shared, megabytes):
    for key in range(2 * megabytes):
        shared.set(key, VALUE, timeout=60)


def codes(cluster, name):
    return {each.code for each in findings(status(cluster, name))}


def has_caught_up(cluster, name):
    found = status(cluster, name)
    return not found["services"]["states"]["missing_blocks"] and not found["stores"]["states"]["writing_us"]


def peak_bytes(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]) << 10


def test_a_node_with_a_new_disk_is_not_ready_until_it_has_all_blocks():
    with Hanging() as cluster:
        with opened(cluster["a"]) as shared:
            write(shared, 6)
        cluster.kill("c")
        shutil.rmtree(cluster.folder / "c")
        (hung := cluster.folder / "c.blocks").touch()
        cluster.restart("c")
        until(lambda: "copy of the states" in (why_not_ready(probe(cluster["c"].url)) or ""), "only the states")
        assert not status(cluster, "c")["stores"]["states"]["has_copy"]
        hung.unlink()
        until(lambda: not why_not_ready(probe(cluster["c"].url)), "readiness")
        cluster.kill("a")
        cluster.kill("b")
        with contextlib.closing(sqlite3.connect(cluster.folder / "b/states.db")) as db, db:
            db.execute("DELETE FROM blocks")  # now only the new disk has them
        cluster.restart("b")
        cluster.wait_view("bc")
        with opened(cluster["b"]) as shared:
            assert shared.copy(timeout=60) == dict.fromkeys(range(12), VALUE)


def test_one_hung_disk_delays_no_write_and_its_daemon_stays_bounded():
    with Hanging() as cluster:
        with opened(cluster["c"]) as shared:
            shared["first"] = 1
            before, views = peak_bytes(cluster["c"]), view_ids(cluster)
            (hung := cluster.folder / "c.hung").touch()
            write(shared, 90)
        assert peak_bytes(cluster["c"]) - before < 2 * UNWRITTEN_BYTES
        assert view_ids(cluster) == views
        until(lambda: "copy_not_written" in codes(cluster, "c"), "the finding")
        works(cluster)
        hung.unlink()
        until(lambda: has_caught_up(cluster, "c"), "the end of the catch-up")
        cluster.kill("a")
        with opened(cluster["c"]) as shared:
            shared.set("last", 1, timeout=60)
            assert len(shared) == 182


def test_one_full_disk_stops_nothing_and_two_refuse_writes_until_a_state_is_deleted():
    cluster = LiveCluster()
    with contextlib.closing(cluster), contextlib.ExitStack() as stack:
        b, c = (stack.enter_context(small_disk(cluster.folder / name, kib=160 << 10)) for name in "bc")
        cluster.start()
        with opened(cluster["a"], "large") as large:
            write(large, 12)
        until(lambda: has_caught_up(cluster, "b") and has_caught_up(cluster, "c"), "all copies")
        with opened(cluster["b"]) as shared:
            fill(b)
            write(shared, 2)
            until(lambda: codes(cluster, "b") & {"copy_not_written", "disk_low"}, "the finding")

            log_bytes = (c / "states.db-wal").stat().st_size  # the node frees them once it is short of room
            reserve_bytes = (c / "states.reserve").stat().st_size  # it counts as free
            with (c / "fill").open("wb") as file:
                os.posix_fallocate(
                    file.fileno(), 0, shutil.disk_usage(c).free + log_bytes + reserve_bytes - 90 * MB
                )
            until(lambda: "states_no_space" in codes(cluster, "a"), "the finding")
            with pytest.raises(vsync.RequestFailed, match=r"nodes b \(.+\), c \(.+ free\)") as refused:
                shared["refused"] = 1
            assert refused.value.code == "no_space"
            assert shared.copy() == dict.fromkeys(range(4), VALUE)
            works(cluster)

            with vsync.connect(cluster["a"].url) as client:
                vsync.delete_state(client, "large")
            until(lambda: "states_no_space" not in codes(cluster, "b"), "the end of the finding")
            shared["accepted"] = 1
            (b / "fill").unlink()
            until(lambda: has_caught_up(cluster, "b") and not codes(cluster, "b") & {"disk_low"}, "the repair")
