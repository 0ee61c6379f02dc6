"""``lock_bench --only overload`` in a small size, and what it makes of its measurements."""

import json
import os
from pathlib import Path

import pytest

from tests.lab.lock_bench.__main__ import main as lock_bench
from tests.lab.lock_bench.faults.systems import NODES, EtcdCluster
from tests.lab.lock_bench.overload import phases, programs
from tests.lab.lock_bench.overload.__main__ import main
from tests.lab.lock_bench.overload.phases import NORMAL_S, PEER, recovery_s
from tests.lab.lock_bench.peers.services import missing
from tests.lab.ring_bench.worker_processes import Workers
from tests.timers import LiveCluster
from tests.waiting import until

needs_etcd = pytest.mark.skipif(bool(missing(PEER)), reason=f"{PEER}: {missing(PEER)}")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="to connect as another user takes root")


@pytest.fixture
def small(monkeypatch):
    """A caller or two stay far below the real capacity, so both systems serve the bursts."""
    sizes = {"CALLERS": (1,), "MULTIPLES": (2,), "SETTLE_S": 0.3, "SEARCH_S": 1.0, "BURST_S": 1.5, "NORMAL_S": 1.0}
    for name, value in sizes.items():
        monkeypatch.setattr(phases, name, value)


def check(capsys, *fields):
    rows = json.loads(capsys.readouterr().out)["results"]
    for field in fields:
        found = {row["case"]: row[field] for row in rows}
        assert 0 < found["granted at 2x"] <= found["capacity"]
        assert found["granted at 2x"] == pytest.approx(found["offered at 2x"], rel=0.5)
        for load in ("offered at 2x", "granted at 2x"):
            assert found[f"{load}, of capacity"] == pytest.approx(100 * found[load] / found["capacity"], rel=0.01)
        assert found["view changes"] == found["interrupted, local"] == found["interrupted, remote"] == 0
    return {(row["via"], row["callers"], row["peer"]) for row in rows}


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@needs_etcd
def test_both_systems_are_measured(small, capsys):
    assert lock_bench(["--only", "overload", "--peers", "-n", "1", "--json"]) == 0
    assert check(capsys, "value", "peer_value") == {("TLS", 2, PEER)}


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@needs_root
def test_a_local_program_in_one_process(small, capsys):
    assert main(["--local", "--processes", "1", "--millicores", "500", "--json"]) == 0
    assert check(capsys, "value") == {("vsyncd", 1, None)}


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@needs_root
def test_the_holders_are_not_operators_and_count_their_interruptions():
    with LiveCluster() as cluster:
        cluster.folder.chmod(0o711)
        with Workers([(programs.holders, ([node.url for node in cluster.nodes],))]) as holders:
            assert f"Uid:\t0\t{programs.OTHER_USER}\t" in Path(f"/proc/{holders.pids[0]}/status").read_text()
            assert holders.each() == [0]
            cluster.kill("c")
            until(lambda: holders.each() == [2], "the interruption of the holder and the leader at node c")


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@needs_etcd
def test_the_leases_of_a_killed_member_count_as_interrupted():
    with EtcdCluster() as cluster:
        ports, follower = [cluster.target(node)[1] for node in NODES], (cluster.leader() + 1) % len(NODES)
        with Workers([(programs.etcd_holders, (ports, 4))]) as holders:
            assert holders.each() == [0]
            cluster.process(follower).kill()
            until(lambda: holders.each() == [2], "the expiry of that member's two leases")


@pytest.mark.parametrize(
    ("delay_of", "expected"),
    [
        pytest.param(lambda at: 0.1, 0, id="immediately"),
        pytest.param(lambda at: None if at < 3 else 0.1, 3, id="after timeouts"),
        pytest.param(lambda at: 1.5 if at < 2 else 0.1, 2, id="late grants do not count"),
        pytest.param(lambda at: None if 5 <= at < 6 else 0.1, 6, id="a relapse"),
        pytest.param(lambda at: None, NORMAL_S, id="never"),
    ],
)
def test_the_time_to_recover(delay_of, expected):
    calls = [(number / 100, delay_of(number / 100)) for number in range(-100, 1100)]
    assert recovery_s([(50 + at, 50 + at + delay) for at, delay in calls if delay], 50, 100) == expected


def test_a_local_program_needs_root(monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert main(["--local"]) == 1
    assert "root" in capsys.readouterr().err
