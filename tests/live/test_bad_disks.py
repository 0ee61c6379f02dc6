"""A disk that hangs and one that is really full. ``tests/dlm/scenarios/test_bad_disks.py`` has more cases."""

import contextlib
import sys

import pytest

import dlm
from tests.live.disks import fill, small_disk
from tests.live.facts import add, run_job
from tests.live.helpers import run, status, works
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


class Hanging(LiveCluster):
    def _command(self, node):
        return [sys.executable, "-P", "-m", "tests.live.hanging_daemon", "--config", str(node.config)]


def test_one_bad_disk_stops_nothing_and_two_stop_only_the_facts():
    cluster = Hanging()
    with contextlib.closing(cluster), small_disk(cluster.folder / "b") as disk:
        cluster.start()
        with dlm.connect(cluster["a"].url) as locks:
            locks.create_space("existing")
            numbers = [add(locks)]

            def stays_full():
                """After a failure SQLite merges its log into the file, which frees some space."""
                fill(disk)
                numbers.append(add(locks))
                return len(numbers) > 20 and "full" in status(cluster, "b")["stores"]["facts"]["problem"]

            until(stays_full, "a write that fails")
            assert run_job(locks)
            assert numbers == list(range(1, len(numbers) + 1))

            hung = cluster.folder / "c.hung"
            hung.touch()
            with pytest.raises(dlm.LockLost, match=r"disks of nodes b \(.+\), c"):
                until(lambda: fill(disk) and numbers.append(add(locks, timeout=1)), "an addition that fails")
            with pytest.raises(dlm.LockTimeout, match=r"disks of nodes b \(.+\), c"):
                run_job(locks, "new", pytest.fail, timeout=1)
            works(cluster)
            with dlm.connect(cluster["b"].url, space="existing") as newcomer:
                newcomer.acquire("x", timeout=30).release()
            assert "disks of nodes b" in run("dlm", "show", "--why", "ids/counter", "-u", cluster["a"].url).stdout

            fill(disk).unlink()
            assert (add(locks), run_job(locks, "new")) == (numbers[-1] + 2, True)
            hung.unlink()
            until(lambda: not status(cluster, "c")["stores"]["facts"]["writing_us"], "the end of the write")
