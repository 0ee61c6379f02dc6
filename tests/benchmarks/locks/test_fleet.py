"""``python -m tests.lab.lock_bench.fleet`` measures real programs, and notices their losses."""

import subprocess
import sys
import time
from contextlib import closing

import pytest

import dlm
from tests.lab.lock_bench.fleet import scenarios
from tests.lab.lock_bench.fleet.command import main
from tests.lab.lock_bench.fleet.cpu_limit import PERIOD_S, cpu_limit
from tests.lab.lock_bench.fleet.programs import Programs, lock_name
from tests.lab.ring_bench.worker_processes import cpu_s
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


@pytest.mark.parametrize("scenario", ["idle-holders", "idle-waiters", "stall", "kill", "restart-local"])
def test_a_scenario_runs_at_a_small_size(capsys, monkeypatch, scenario):
    for name, seconds in {"SETTLE_S": 1.5, "IDLE_S": 1.5, "STALL_S": 0.1, "VERDICT_S": 0.5}.items():
        monkeypatch.setattr(scenarios, name, seconds)
    monkeypatch.setattr(scenarios, "MILLICORES", 900)
    assert main(["--only", scenario, "--size", "3", "-n", "1"]) == 0
    heading, cells = (line.split() for line in capsys.readouterr().out.splitlines() if line)
    row = dict(zip(heading, cells, strict=True))
    assert (row["SCENARIO"], row["SIZE"]) == (scenario, "3")
    assert row["LOST"] == ("-" if scenario == "idle-waiters" else "0")
    assert (row["COST"] == "-") == (scenario == "stall")
    assert scenario.startswith("idle") == (row["WAKES/S"] != "-" and float(row["WAKES/S"]) > 0)


def test_locks_that_are_not_kept_count_as_lost():
    cluster = LiveCluster(timing={"keep_ms": 0})
    with cluster, Programs([cluster["c"].url, cluster["a"].url], 6) as programs:
        programs.acquire()
        assert programs.count_lost() == 0
        programs.restart(cluster, "c")
        assert (programs.count_lost(), programs.count_interrupted()) == (3, 3)


def test_locks_that_are_resumed_late_count_as_interrupted():
    cluster = LiveCluster()
    with cluster, Programs([cluster["c"].url, cluster["a"].url], 4) as programs:
        programs.acquire()
        with closing(dlm.connect(cluster["a"].url)) as locks:  # a name is replicated from its ticket on
            until(lambda: all(locks.show(lock_name(number)).state == "shared" for number in (0, 2)))
        with closing(dlm.connect(cluster["c"].url)) as locks:
            locks.acquire("later", keep=True).release(wait=True)  # so the tickets have been confirmed
        cluster.kill("c")
        cluster.restart("c")
        assert (programs.count_lost(), programs.count_interrupted()) == (0, 2)


def test_a_busy_process_gets_no_more_than_its_cpu_limit():
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as process:
        try:
            began, before = time.monotonic(), cpu_s(process.pid)
            with cpu_limit([process.pid], 100):
                while (used := cpu_s(process.pid) - before) < 0.2:
                    time.sleep(PERIOD_S)
                took = time.monotonic() - began
            assert used / took < 0.3, "the limit is 0.1, but a busy machine delays its enforcement"
        finally:
            process.kill()
