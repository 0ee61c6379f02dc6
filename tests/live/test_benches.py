"""The benchmarks of the lab in a small size: they measure what they say. Figures: docs/performance.md."""

from __future__ import annotations

import json
from dataclasses import fields
from typing import Any

import pytest

from tests.lab.lock_bench import growth, matrix, memory, overview
from tests.lab.lock_bench.__main__ import main as lock_bench
from tests.lab.lock_bench.contention import Waiters
from tests.lab.lock_bench.failover import FIGURES
from tests.lab.lock_bench.faults import lossy_host, waits
from tests.lab.lock_bench.peers.services import ETCD, TLS_PEERS, present_peers
from tests.lab.ring_bench.__main__ import main as ring_bench
from tests.lab.ring_bench.ordering.bare_hop import ONE_BY_ONE
from tests.lab.ring_bench.report.rows import Row

pytestmark = [pytest.mark.long, pytest.mark.live, pytest.mark.timing]

KEYS = [field.name for field in fields(Row)]
SMALL = ("-n", "1", "-t", "udp", "--json")


def rows(capsys: pytest.CaptureFixture[str], main: Any, *options: str) -> list[dict[str, Any]]:
    """What the command prints; every row has all keys, and something in it."""
    code = main([*SMALL, *options])
    shown = capsys.readouterr()
    assert code == 0, shown.err
    found: list[dict[str, Any]] = json.loads(shown.out)["results"]
    assert found
    assert shown.err.count("result: ") == len(found)
    for row in found:
        assert list(row) == KEYS
        assert row["transport"] == "udp"
        assert row["value"] >= 0
    return found


def beside(found: list[dict[str, Any]]) -> set[tuple[str, str]]:
    """Case and peer of each row."""
    return {(row["case"], row["peer"]) for row in found}


def test_latency_beside_the_bare_hop(capsys: pytest.CaptureFixture[str]) -> None:
    found = rows(capsys, ring_bench, "--only", "order-latency")
    assert {row["via"] for row in found} == {"embedded", "vsyncd"}
    for row in found:
        assert row["what"] == "order-latency"
        assert 0 < row["p50_us"] <= row["p99_us"] <= row["p999_us"]
        assert row["peer"]
        assert row["ratio"] == pytest.approx(row["value"] / row["peer_value"], rel=0.01)


@pytest.mark.parametrize("what", ["lock-private", "lock-cached"])
def test_private_names(capsys: pytest.CaptureFixture[str], what: str) -> None:
    found = rows(capsys, lock_bench, "--only", what)
    assert {row["what"] for row in found} == {what}
    assert {row["callers"] for row in found} == {1, 16}
    for row in found:
        assert row["value"] > 0
        assert row["messages_per_op"] < 1  # what others do beside it, but no message of a pair


def test_a_shared_pair_is_two_messages(capsys: pytest.CaptureFixture[str]) -> None:
    found = rows(capsys, lock_bench, "--only", "lock-shared")
    assert {(row["via"], row["callers"]) for row in found} == {("vsyncd", 1), ("vsyncd", 16), ("embedded", 1)}
    for row in found:
        assert row["messages_per_op"] == pytest.approx(2, rel=0.2), row["case"]  # what others do is in it, too


@pytest.mark.timeout(400)
def test_the_default_is_the_overview(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    clusters = []
    monkeypatch.setattr(overview, "WARM_S", 0.0)
    monkeypatch.setattr(overview, "in_cluster", lambda bench, nodes, cells: clusters.append(nodes) or ())
    found = rows(capsys, lock_bench)
    assert [(row["what"], row["callers"]) for row in found] == [
        ("lock-cached", 1), ("lock-private", 1), ("lock-shared", 1), ("lock-shared", 16),
        ("entities", 4), ("entities", 16), ("entities", 1), ("sparse", 3), ("lock-first", 1),
        ("entities-batch", 4), ("entities-batch", 4),
    ]  # fmt: skip
    assert clusters == [2, 3]
    assert all(row["messages_per_op"] > 0.5 for row in found[2:])
    for row in found[2:]:
        assert 0 < row["daemon_cpu_us_per_op"] <= row["cpu_us_per_op"]
        assert row["token_hops_per_op"] > 0
        assert row["wakeups_per_op"] > 0


def test_stable_beside_delivery(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.lab.lock_bench.answers.WARM_S", 0.0)
    found = rows(capsys, lock_bench, "--only", "answer")
    assert [(row["callers"], row["peer"]) for row in found] == [(4, "delivery"), (16, "delivery")]
    assert all(row["ratio"] > 0 for row in found)


@pytest.mark.timeout(400)
def test_both_kinds_of_client_beside_peers_with_tls(capsys, monkeypatch) -> None:
    def measure(waiters, *arguments):
        found = real(waiters, *arguments)
        schemes.append(waiters._daemons and waiters._daemons.urls[0].partition(":")[0])
        return found

    real, schemes = Waiters.measure, []
    monkeypatch.setattr(Waiters, "measure", measure)
    monkeypatch.setattr(overview, "WARM_S", 0.0)
    monkeypatch.setattr("tests.lab.lock_bench.remote.MANY", 3)
    found = rows(capsys, lock_bench, "--only", "clients", "--peers")
    loads = [(3, "1/s"), (1, "1/s"), (3, "us"), (12, "1/s")]
    assert {(row["via"], row["callers"], row["unit"]) for row in found} == {
        (via, *load) for via in ("vsyncd", "TLS") for load in loads
    }
    assert {row["peer"] for row in found if row["peer"]} == {f"{p}, TLS" for p in present_peers(True, TLS_PEERS)}
    assert all(row["value"] > 0 and row["messages_per_op"] > 0 for row in found)
    assert schemes[:2] == ["unix", "vsync"]


def test_ping_pong(capsys: pytest.CaptureFixture[str]) -> None:
    found = rows(capsys, lock_bench, "--only", "bast-pingpong")
    assert beside(found) == {
        ("blocking callback", "queue handover"), ("blocking callback", "bare hops, one by one"),
    }  # fmt: skip
    for row in found:
        assert row["value"] > 0
        assert row["messages_per_op"] == pytest.approx(2, rel=0.5)  # a request and a release


@pytest.mark.timeout(400)
def test_ordering_under_load_and_after_silence(capsys: pytest.CaptureFixture[str]) -> None:
    wanted = ("order-throughput", "order-after-idle", "idle-cpu")
    found = rows(capsys, ring_bench, *(word for what in wanted for word in ("--only", what)))
    assert {row["what"] for row in found} == set(wanted)
    assert all(row["peer"] for row in found)


@pytest.mark.timeout(400)
def test_memory(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "NAMES", 10_000)
    found = rows(capsys, lock_bench, "--only", "memory")
    assert beside(found) == {(case, "target") for case in memory.TARGETS}
    sizes = {row["case"]: row["value"] for row in found}
    assert sizes["private, at the owner"] > sizes["private, elsewhere"] > 20  # the name is in it


@pytest.mark.timeout(400)
def test_deaths_and_joins(capsys: pytest.CaptureFixture[str]) -> None:
    wanted = ("recovery", "kill-to-grant", "join-pause")
    found = rows(capsys, lock_bench, *(word for what in wanted for word in ("--only", what)))
    assert {row["what"] for row in found} == set(wanted)
    assert {row["unit"] for row in found} == {"ms"}
    by_case = {(row["what"], row["case"]): row for row in found}
    kill = FIGURES["kill"]
    assert by_case[kill.what, kill.case]["ratio"] >= 0.95  # nobody is granted before the lease is over
    leave = FIGURES["leave"]
    assert by_case[leave.what, leave.case]["value"] < by_case[kill.what, kill.case]["value"]
    assert by_case["recovery", "10000 locks, after the horizon"]["peer"] == "2 locks"


def test_busy_threads(capsys: pytest.CaptureFixture[str]) -> None:
    found = rows(capsys, lock_bench, "--only", "busy-thread")
    assert [(row["via"], row["peer"]) for row in found] == [
        ("embedded", "no busy thread"), ("process", "no busy thread"), ("process", "embedded"),
    ] * 3  # fmt: skip
    for row in found:
        assert row["value"] > 0
        assert row["messages_per_op"] == pytest.approx(2 * (row["what"] == "lock-shared"), abs=0.5)


@pytest.mark.timeout(400)
def test_the_table_of_2005(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(matrix, "NODES", (1, 2))
    found = rows(capsys, lock_bench, "--only", "matrix")
    assert [(row["what"], row["nodes"], row["case"], row["callers"]) for row in found] == [
        (what, nodes, *cell)
        for nodes, what in ((1, "lock-private"), (2, "lock-private"), (2, "lock-shared"))
        for cell in matrix.CELLS
    ]
    for row in found:
        assert row["value"] > 0
        assert row["peer"] == ONE_BY_ONE
        assert row["messages_per_op"] == pytest.approx(2 * (row["what"] == "lock-shared"), abs=0.5), row


@pytest.mark.timeout(400)
def test_growth(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "ALL_OTHERS", (1000,))
    monkeypatch.setattr(growth, "NODES", (2, 4))
    found = rows(capsys, lock_bench, "--only", "growth", "--full")
    assert [(row["what"], row["case"], row["nodes"], row["peer"]) for row in found] == [
        ("lock-private", "1000 other names", 3, "empty table"),
        ("lock-shared", "1000 other names", 3, "empty table"),
        ("lock-shared", "2 nodes", 2, "bare hop"),
        ("lock-shared", "4 nodes", 4, "bare hop"),
    ]


def test_the_load_table_of_locks(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.lab.lock_bench.load.locks.LOCKS", (600,))
    monkeypatch.setattr("tests.lab.lock_bench.load.locks.PERMITS", (6,))
    assert lock_bench([*SMALL, "--only", "load-locks", "--only", "load-permits"]) == 0
    found = json.loads(capsys.readouterr().out)["rows"]
    assert [row["size"] for row in found] == [6] + [600] * 6
    assert all(row["seconds"] > 0 and row["pause_ms"] > 0 for row in found)
    assert all(row["view_changes"] for row in found if "joins" in row["case"])


def test_the_load_table_of_restarts(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"LOCKS": (600,), "KEPT": 20, "KEEP_MS": 60_000, "CLIENTS": (20, 200)}.items():
        monkeypatch.setattr(f"tests.lab.lock_bench.load.restarts.{name}", value)
    assert lock_bench([*SMALL, "--only", "load-remote", "--only", "load-restart"]) == 0
    connect, idle, restart = (row["note"] for row in json.loads(capsys.readouterr().out)["rows"])
    assert "s of CPU" in connect
    assert "% of a CPU" in idle
    assert restart.startswith("20 of 20 locks are valid")


@pytest.mark.parametrize(("part", "sizes"), [("load-holders", "LOCKS"), ("load-remote-holders", "REMOTE_HOLDERS")])
def test_the_load_table_of_holders(capsys, monkeypatch, part, sizes) -> None:
    monkeypatch.setattr(f"tests.lab.lock_bench.load.holders.{sizes}", (10,))
    assert lock_bench([*SMALL, "--only", part]) == 0
    small, large = json.loads(capsys.readouterr().out)["rows"]
    assert small["note"].startswith("0 of 1 locks lost; the stop took ")
    assert large["note"].startswith("0 of 10 locks lost; the stop took ")
    assert large["note"].endswith(f"{large['seconds'] / small['seconds']:.1f} times as long as 1")


def test_the_load_table_of_a_stop_of_all_nodes(capsys, monkeypatch) -> None:
    for name, value in {"KEPT": (300,), "HELD": ((6,),), "PROGRAMS": (3,), "KEEP_MS": 60_000}.items():
        monkeypatch.setattr(f"tests.lab.lock_bench.load.full_stop.{name}", value)
    assert lock_bench([*SMALL, "--only", "load-full-stop", "--only", "load-full-restart"]) == 0
    *stops, restart = json.loads(capsys.readouterr().out)["rows"]
    assert [row["size"] for row in stops] == [30] * 4 + [300] * 4
    assert all(row["seconds"] > 0 for row in stops)
    assert restart["note"].startswith("0 of 6 locks lost")


@pytest.mark.alone
def test_the_load_table_of_waiters(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """The bench itself checks that all requests wait, and how each one ends."""
    monkeypatch.setattr("tests.lab.lock_bench.load.waiters.WAITERS", (50,))
    assert lock_bench(["--only", "load-waiters"]) == 0
    head, *lines = capsys.readouterr().out.splitlines()
    assert head.endswith("PAUSE, MS RING, MS EXTRA VIEWS")
    assert len(head) <= 80
    found = [line.split()[-5:] for line in lines if line.startswith("waiters: ")]
    assert len(found) == 3
    for size, seconds, *counts in found:
        assert size == "50"
        assert float(seconds) >= 0
        assert all(map(str.isdigit, counts))


@pytest.mark.alone
def test_the_load_table_of_commands(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """The bench itself checks what each command prints."""
    monkeypatch.setattr("tests.lab.lock_bench.load.operators.CALM_S", 0.1)
    assert lock_bench(["--only", "load-commands"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert max(map(len, lines)) <= 80
    assert {"no command", "vsync status", "dlm ls --waiting"} <= {line.split("  ")[0] for line in lines}


def test_remote(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.lab.lock_bench.remote.PAIRS", 50)
    monkeypatch.setattr("tests.lab.lock_bench.remote.SESSIONS", 5)
    assert [row["peer"] for row in rows(capsys, lock_bench, "--only", "remote")] == ["local"] * 3


def test_a_contended_lock(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"WAITERS": (6,), "TURN_S": 0.2}.items():
        monkeypatch.setattr(f"tests.lab.lock_bench.contention.{name}", value)
    monkeypatch.setattr("tests.lab.lock_bench.contention.RIVALS", rivals := ("redlock", ETCD))
    found = rows(capsys, lock_bench, "--only", "contended", "--peers")
    assert [row["peer"] for row in found] == (present_peers(True, rivals) or [None])
    assert all(row["callers"] == 6 and row["value"] > 0 and row["peer_value"] != 0 for row in found)


def test_a_bystander_of_a_kill(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"FAULTS": {waits.KILL: waits.FAULTS[waits.KILL]}, "ANSWERS": ["stable"]}.items():
        monkeypatch.setattr(waits, name, value)
    monkeypatch.setattr(waits, "WATCHED_S", 0.1)
    found = rows(capsys, lock_bench, "--only", "bystander", "--peers")
    peers = [waits.FOLLOWER, waits.LEADER] if present_peers(True, [ETCD]) else [None]
    assert beside(found) == {("kill -9, stable", peer) for peer in peers}


def test_real_loss(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    if why := lossy_host.missing():
        pytest.skip(why)
    for name in ("LOSSY_S", "CALM_S"):
        monkeypatch.setattr(f"tests.lab.lock_bench.faults.loss.{name}", 0.2)
    *rates, views = rows(capsys, lock_bench, "--only", "loss", "--peers")
    assert [row["peer"] for row in rates] == ["no loss", *present_peers(True, [ETCD])]
    assert all(row["ratio"] > 0 for row in rates)
    assert views["unit"] == "views"


def test_heavy_loss_counts_runs(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    if why := lossy_host.missing():
        pytest.skip(why)
    for name in ("PERCENT", "RUN_S"):
        monkeypatch.setattr(f"tests.lab.lock_bench.faults.heavy_loss.{name}", 0)
    lost, named = rows(capsys, lock_bench, "--only", "loss-heavy")
    assert (lost["value"], lost["peer_value"], named["peer_value"]) == (0, 1, 1)
