"""Each command of docs/benchmarks.md runs at its smallest size, and prints a result."""

import json

import pytest

from tests.lab.feature_bench import rates
from tests.lab.feature_bench.__main__ import main as feature_bench
from tests.lab.lock_bench import checkouts, failover, scale
from tests.lab.lock_bench.__main__ import main as lock_bench
from tests.lab.lock_bench.compare.checkout import OWN_TREE
from tests.lab.lock_bench.compare.command import main as compare
from tests.lab.lock_bench.fleet import scenarios
from tests.lab.lock_bench.fleet.command import main as fleet
from tests.lab.lock_bench.many_workers import steps
from tests.lab.lock_bench.many_workers.__main__ import main as many_workers
from tests.lab.lock_bench.overload import phases
from tests.lab.lock_bench.overload.__main__ import main as overload
from tests.lab.lock_bench.simulated import sickness_matrix
from tests.lab.ring_bench import accelerated, costs
from tests.lab.ring_bench.__main__ import main as ring_bench
from tests.lab.ring_bench.replication import backups
from tests.lab.ring_bench.replication import rows as replication

pytestmark = pytest.mark.live


@pytest.fixture
def run(capsys):
    """Runs a command, which must succeed, and returns its output."""

    def run(main, options, *paths):
        code = main([*options.split(), *map(str, paths)])
        out, err = capsys.readouterr()
        assert code == 0, err
        return json.loads(out) if "--json" in options else out

    return run


@pytest.fixture
def shrink(monkeypatch):
    def shrink(module, **constants):
        for name, value in constants.items():
            monkeypatch.setattr(module, name, value)

    return shrink


def last_row(table):
    return table.strip().splitlines()[-1].split()


def test_feature_bench(run, shrink):
    shrink(rates, SETTLE_S=0)
    wanted = ["message", "dict-commit", "dict-modify-3", "dict-prefix-1000", "members-everywhere", "notify-10"]
    wanted += ["watch-10", "counters-1000"]
    rows = run(feature_bench, f"--only {' --only '.join(wanted)} -s threads -n 1 --turn 0.02 --json")
    assert [row["row"] for row in rows if row["value"] > 0 and row["frames_per_op"] > 0] == wanted


def test_feature_bench_of_workers(run):
    wanted = ["counter-value", "registry-100", "deploy"]
    rows = run(feature_bench, f"--only {' --only '.join(wanted)} -s asyncio -n 1 --turn 0.02 --json")
    assert [row["row"] for row in rows if row["value"] > 0] == wanted


def test_many_workers(run, shrink):
    shrink(steps, IDLE_KEEPS=0.02, QUIET_S=0.1, CHANGES=1)
    costs = run(many_workers, "--workers 4 --shards 20 --processes 1 --json")
    assert [cost["lost"] for cost in costs if cost["step"] == steps.RESTART] == [0, 0, 0]


def test_lock_bench(run):
    rows = run(lock_bench, "--only lock-private -n 1 -t udp --json")["results"]
    assert {row["what"] for row in rows if row["value"] > 0} == {"lock-private"}


def test_compare(run):
    assert last_row(run(compare, "--only sparse --rounds 1 --turn 0.1", OWN_TREE))[0] == "sparse"


def test_checkouts(run):
    assert float(last_row(run(checkouts.main, "--rounds 1", OWN_TREE))[-2]) > 0


def test_fleet(run, shrink):
    shrink(scenarios, SETTLE_S=0.2, IDLE_S=0.5)
    assert last_row(run(fleet, "--only idle-holders --size 3 -n 1"))[0] == "idle-holders"


def test_overload(run, shrink):
    shrink(phases, CALLERS=(1,), MULTIPLES=(2,), SETTLE_S=0.3, SEARCH_S=1.0, BURST_S=1.0, NORMAL_S=1.0)
    rows = run(overload, "--processes 1 --json")["results"]
    assert "capacity" in {row["case"] for row in rows if row["value"] > 0}


def test_failover(run, shrink):
    shrink(failover, WATCHED_S=0.5)
    assert run(failover.main, "--rounds 1 --no-stable --json")["figures"]["kill"]["median_ms"] > 0


def test_scale(run, shrink):
    shrink(scale, CALM_S=0.5, WATCHED_S=0.5)
    assert list(run(scale.main, "--names 200 --locks 100 --rounds 1 --json")["figures"]) == list(scale.FIGURES)


def test_sickness_matrix(run):
    assert "0 of 1" in run(sickness_matrix.main, "--only silent --nodes 3 --runs 1 --seconds 3 --timers default")


def test_ring_bench(run):
    rows = run(ring_bench, "--only order-latency --size 64 -n 1 -t udp --json")["results"]
    assert {row["what"] for row in rows if row["value"] > 0} == {"order-latency"}


def test_ring_bench_view_change(run, monkeypatch):
    # The names of its network namespaces are fixed, and tests/live/test_view_change.py may be using them.
    monkeypatch.setattr("tests.lab.ring_bench.command.netns.missing", lambda: "not wanted")
    assert run(ring_bench, "view-change -n 1 -t udp --json")["results"][0]["median_ms"]["kill"] > 0


def test_ring_bench_replication(run, shrink):
    shrink(replication, SECONDS=0.1, IDLE_S=0.2, SIZES=(1_000_000,))
    rows = run(ring_bench, "replication -n 1 -t udp --json")["results"]
    assert {row["what"] for row in rows} == set(replication.WHATS) - {"backup"}


def test_ring_bench_backup(run, shrink):
    shrink(replication, BACKUP_SIZES=(1_000_000,))
    shrink(backups, STATE_BYTES=600_000, IDLE_S=0.2)
    rows = run(ring_bench, "replication --only backup -n 1 -t udp --json")["results"]
    assert {"backup: memory", "recover: memory"} <= {row["case"] for row in rows if row["value"]}


def test_accelerated(run, shrink):
    shrink(accelerated, WINDOWS={64: (8, 1)}, SENDERS=(1,))
    assert "64 B, 1 sender" in run(accelerated.main, "-n 1 -t udp --seconds 0.1")


def test_costs(run, shrink):
    shrink(costs, TRANSPORTS=("udp",), REST_S=0)
    assert last_row(run(costs.main, "-n 1 --idle-seconds 0.1"))[:3] == ["udp,", "2", "links"]
